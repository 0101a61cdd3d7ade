"""The command `receiver`, which checks every 0.2 seconds whether a restore has lost events."""

from receiver.cli import main
from receiver.core.restore import watch

if __name__ == "__main__":
    watch.EVERY_S = 0.2
    main()
