"""`receiver`, with a check for lost events that does not make a test wait."""

from receiver.cli import main
from receiver.restore import watch

if __name__ == "__main__":
    watch.EVERY_S = 0.2
    main()
