# Set the shop up and run its demo. Start this in a sandbox, from the root of the repository.
set -e
alembic -c examples/shop/alembic.ini upgrade head
ORBIT_SUBSCRIPTION_ID=$(receiver init --subscribe | sed -n 's/^subscription_id=//p')
export ORBIT_SUBSCRIPTION_ID
exec python -m examples.shop.demo
