"""Run the Python source in the first argument, like `python -c`, which the fork server does not offer."""

import sys

if __name__ == "__main__":
    exec(sys.argv[1], {})
