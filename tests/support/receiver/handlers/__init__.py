"""Result handlers, as `RECEIVER_HANDLER` names them: an ordinary one, and others that fail or misbehave."""
