"""Take deliveries from Orbit, hand their events to the inbox, and tell Orbit what became of each."""
