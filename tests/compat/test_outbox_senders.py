"""Today's receiver of another application leaves the outbox to the one that a release has recorded."""

import json
import re

import pytest

from tests.compat.databases import new_database, query
from tests.compat.releases import FIRST_WITH_WEBHOOKS, TODAY, since
from tests.compat.test_upgrade import ACCESS, consume

SCOPE = [f"--{name}=compat" for name in ("namespace", "environment", "queue")]


@pytest.mark.long
@pytest.mark.parametrize("release", since(FIRST_WITH_WEBHOOKS), indirect=True)
def test_the_releases_receiver_keeps_the_outbox(release, mysql, tmp_path):
    inbox = new_database(mysql)
    databases = {"ORBIT_MYSQL_DSN": new_database(mysql).render(), "ORBIT_RECEIVER_DSN": inbox.render()}
    note = "FROM receiver_state WHERE name = 'outbox_senders'"

    def run_receiver(tree, name):
        credentials = tmp_path / f"{name}.json"
        tree.run(databases, "orbit-admin", "migrate")
        options = (f"--application={name}", *SCOPE, *ACCESS, f"--output={credentials}")
        tree.run(databases, "orbit-admin", "bootstrap", *options)
        with tree.node(databases | {"ORBIT_CREDENTIALS_FILE": str(credentials), "RECEIVER_NAME": name}) as environ:
            subscription = re.search(r"subscription_id=(\w+)", tree.run(environ, "receiver", "init", "--subscribe"))[1]
            tree.run(environ, "receiver", "migrate")
            is_recorded = f"SELECT COUNT(*) {note} AND INSTR(value, '{name}')"
            consume(tree, environ | {"ORBIT_SUBSCRIPTION_ID": subscription}, inbox, is_recorded)
        return subscription

    subscription = run_receiver(release, "shop")
    run_receiver(TODAY, "reports")
    [(senders,)] = query(inbox, f"SELECT value {note}")
    assert json.loads(senders) == {"shop": subscription, "reports": None}
