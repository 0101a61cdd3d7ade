# Set the shop up and run its demo. Start this in a sandbox, from the root of the repository.
set -e
alembic -c examples/shop/alembic.ini upgrade head
receiver init --subscribe --log-level warning >/dev/null
exec python -m examples.shop.demo
