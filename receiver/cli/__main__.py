"""`python -m receiver.cli`."""

from receiver.cli import main

if __name__ == "__main__":
    main()
