"""`receiver`, which makes a test wait neither for its check for lost events nor for the end of an outage."""

from receiver.cli import main
from receiver.inbox import health
from receiver.restore import watch

if __name__ == "__main__":
    watch.EVERY_S = health.LONGEST_PROBE_S = 0.2
    main()
