from receiver.django.tasks import Backend


class Own(Backend):
    """A project's subclass."""
