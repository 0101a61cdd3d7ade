# Set the project up and run its demo. Start this in a sandbox.
set -e
cd "$(dirname "$0")"
export DATABASE_URL="$ORBIT_RECEIVER_DSN" DJANGO_SETTINGS_MODULE=mysite.settings
export DJANGO_SECRET_KEY=only-for-the-demo STRIPE_WEBHOOK_SECRET=whsec_only_for_the_demo
# The project embeds its own Orbit, so it only needs the sandbox's MySQL.
unset ORBIT_URL ORBIT_CREDENTIALS_FILE ORBIT_MYSQL_DSN ORBIT_RECEIVER_DSN ORBIT_RECEIVER_PRUNE_DSN
python manage.py migrate --verbosity 0
exec python demo.py "$@"
