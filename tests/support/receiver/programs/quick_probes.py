"""The command `receiver`, which checks for lost events and for the end of an outage every 0.2 seconds."""

from receiver.cli import main
from receiver.core.inbox import health
from receiver.core.restore import watch

if __name__ == "__main__":
    watch.EVERY_S = health.LONGEST_PROBE_S = 0.2
    main()
