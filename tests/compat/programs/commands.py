"""Use every command as a script does, in empty databases. Print each step's exit code and output as JSON.

A version leaves out the steps whose command or flags it lacks. Which fields a line has depends on the state of what it
shows, so a step only runs when nothing changes that state any more. With an argument, it ends after that part.
"""

import asyncio
import json
import os
import socket
import sys
from functools import partial

import pymysql
from pymysql.constants import ER
from shell import DEADLINE_S, Shell, sql, until

from orbit import sdk

PLATFORM, INBOX = "ORBIT_MYSQL_DSN", "ORBIT_RECEIVER_DSN"
SCOPE = "--application shop --namespace shop --environment test --queue orders"
ACCESS = "--worker-access --event-access --queue-access --task-access --schedule-access"
LISTENING = r"monitoring.*address\W+127\.0\.0\.1:(\d+)\D"
PROBES = (
    "GET /readyz HTTP/1.1\r\nHost: one\r\n\r\n",
    "HEAD /livez HTTP/1.1\r\nHost: one\r\n\r\n",
    "GET /metrics HTTP/1.1\r\nHost: one\r\n\r\n",
    "GET /readyz HTTP/1.0\r\n\r\n",
    "GET /metrics HTTP/1.0\r\n\r\n",
)
PASSWORD = "only-for-this-program"
PAGE = f"GET / HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {PASSWORD}\r\n\r\n"
LIVEZ = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"

key = sdk.new_worker_message_id
accepted = []
"""What the version has accepted. A later one may accept more."""
rows = []
"""What the handler of `receiver consume` has stored."""


def probe(server, port, requests=PROBES):
    def status(request):
        with socket.create_connection(("127.0.0.1", int(port)), DEADLINE_S) as connection:
            connection.sendall(request.encode())
            with connection.makefile("rb") as answer:
                return answer.readline()[9:12]

    # On a busy machine, a server can be "not ready" at any time, or close the connection when its time is over.
    answers = {request: until(partial(status, request), f"an answer of {server}") for request in requests}
    accepted.extend(f"{server}: {request}" for request, code in answers.items() if code in {b"200", b"503"})


def done(process):
    assert process.wait().code == 0, process.log
    return process.output.strip()


async def subscribe(operation_key=None):
    async with sdk.OrbitClient.from_environment(os.environ) as client:
        types = [sdk.EventType[name] for name in ("SUCCEEDED", "FAILED", "CANCELLED", "NEEDS_REVIEW")]
        request = sdk.CreateSubscription(queue_id=client.credentials.queue_id, event_types=types, attempt_budget=1)
        print((await client.create_subscription(operation_key or key(), request)).subscription_id)


async def finish(outcome):
    client = sdk.OrbitClient.from_environment(os.environ)
    capability = sdk.Capability(handler="work", handler_version="v1", payload_version="v1")
    worker = await client.dial_worker(sdk.new_worker_registration(client.credentials.queue_id, 1, [capability]))
    await worker.capacity(key(), sequence=1, capacity=1, drain=False)
    attempt = (await worker.next_assignment()).attempt
    await worker.start(key(), attempt)
    await worker.capacity(key(), sequence=2, capacity=0, drain=True)
    report = {"result": '{"total":1.50}'} if outcome == "SUCCEEDED" else {"error_code": "BROKEN"}
    await worker.finish(key(), sdk.Finish(attempt=attempt, outcome=sdk.Outcome(outcome), **report))
    os._exit(0)


async def hold(subscription):
    async def never(_):
        await asyncio.Event().wait()

    await sdk.EventConsumer(sdk.OrbitClient.from_environment(os.environ), subscription, never).run()


async def submit(payload):
    async with sdk.OrbitClient.from_environment(os.environ) as client:
        await client.submit("nobody", payload, key=key())


def deliveries(subscription, state):
    where = f"subscription_id = '{subscription}' AND state = '{state}'"
    return sql(PLATFORM, f"SELECT delivery_id FROM deliveries WHERE {where} ORDER BY delivery_id")


def expire(subscription, number):
    """Spare the wait for the end of the leases. The node still changes the state."""
    where = f"subscription_id = '{subscription}' AND state = 'LEASED'"

    def expired():
        try:
            sql(PLATFORM, f"UPDATE deliveries SET lease_until = UTC_TIMESTAMP() WHERE {where}")
        except pymysql.OperationalError as error:
            # The node changes the same rows, and may lock them in another order.
            if error.args[0] != ER.LOCK_DEADLOCK:
                raise
        return len(deliveries(subscription, "EXPIRED")) >= number and not deliveries(subscription, "LEASED")

    until(expired, "expired deliveries")
    return deliveries(subscription, "EXPIRED")


def install(sh):
    for line in ("orbit nonsense", "orbit-admin nonsense", "receiver nonsense", "orbit task show --nonsense"):
        sh.start(line).wait()
    sh("orbit task list # without settings")
    sh("orbit serve # without settings", ORBIT_MYSQL_DSN=None)
    sh("orbit-admin migrate # without settings", ORBIT_MYSQL_DSN=None)
    sh("receiver init # without settings", ORBIT_RECEIVER_DSN=None)
    sh("receiver consume # without settings")
    sh("receiver doctor --json # without settings")
    sh("receiver verify # without tables")
    sh("orbit-admin migrate")
    sh("orbit-admin bootstrap # without options")
    for comment in ("", " # the file exists"):
        sh(f"orbit-admin bootstrap {SCOPE} {ACCESS} --output $folder/credentials.json{comment}")
    credentials = sh.folder / "credentials.json"
    sh.values["queue"] = json.loads(credentials.read_text())["queue_id"]
    node = sh.start("orbit serve --listen 127.0.0.1:0 --metrics 127.0.0.1:0")
    os.environ.update(ORBIT_URL=node["orbit_listening"], ORBIT_CREDENTIALS_FILE=str(credentials))
    probe("node", os.environ["ORBIT_URL"].rpartition(":")[2])
    probe("node --metrics", node.says(LISTENING))
    sh("receiver init")
    sh("receiver init # again")
    sh("receiver migrate --check")
    sh("receiver migrate")
    sh("receiver demo", RECEIVER_NAME="demo")
    sh("receiver init --subscribe")
    return node


def tasks(sh):
    for name, outcome in (("good", "SUCCEEDED"), ("bad", "FAILED"), ("unclear", "UNKNOWN")):
        sh.values[name] = sh(f"orbit task submit work --payload '[1]' --key {name}")["task_id"]
        done(sh.program(finish, outcome))
    sh.values["idle"] = sh("orbit task submit nobody --payload '[1]'")["task_id"]
    for name in ("good", "bad", "unclear", "idle", "unknown"):
        sh(f"orbit task show ${name}")
        sh(f"orbit task history ${name}")
    sh("orbit task show $good --show-result --show-payload")
    sh("orbit task show $good --json")
    sh("orbit task show --key good")
    sh("orbit task show no-id")
    sh("orbit task list")
    for state in ("waiting", "succeeded", "failed"):
        sh(f"orbit task list --state {state}")
    for name in ("good", "bad", "unclear"):
        sh(f"orbit task submit work --payload '[1]' --key {name} --wait --show-result")
    for name in ("good", "bad", "unclear", "unknown"):
        sh(f"orbit task watch ${name} --show-result")
    sh("orbit task submit work --payload '[2]' --key good")
    sh("orbit task submit work --payload '[2'")
    sh("orbit task submit work")
    sh("orbit task submit nobody --payload 1 --priority 1 --concurrency-key one --latest-start 2100-01-01T00:00:00Z")
    sh("orbit task submit nobody --payload 1 --label shop=north --delay 1h")
    (sh.folder / "new").write_text('{"operation_key": "line", "payload": 1}\n')
    (sh.folder / "taken").write_text('{"operation_key": "good", "payload": 1}\n')
    sh("orbit task submit nobody --from $folder/new")
    sh("orbit task submit nobody --from $folder/taken")
    for name in ("idle", "good", "unknown"):
        sh(f"orbit task cancel ${name}")
    sh("orbit task retry $idle")
    sh("orbit task retry $unclear")
    sh("orbit task resolve $good --outcome failed --error-code BROKEN --evidence 1")
    sh("""orbit task resolve $unclear --outcome failed --error-code BROKEN --evidence '{"asked": "bank"}'""")
    sh("orbit task history $unclear --show-result --show-evidence")


def queues(sh):
    sh("orbit queue list")
    sh("orbit queue show")
    sh("orbit queue show $unknown")
    sh("orbit queue pause")
    sh("orbit queue resume")
    sh("orbit queue limits --concurrency-limit 5 --start-limit 100 --start-window-ms 1000")
    sh("orbit queue limits --none")


def subscriptions(sh):
    sh("orbit sub create --window 10 --attempts 3")
    sh("orbit sub list")
    for command in ("show", "pause", "resume", "deliveries"):
        sh(f"orbit sub {command} $held")
        sh(f"orbit sub {command} $unknown")
    sh("orbit sub window $held 500")
    held = sh.values["held"]
    consumer = sh.program(hold, held)
    until(lambda: not deliveries(held, "PENDING"), "leases")
    sh.values["first"], sh.values["second"], *_ = expire(held, 2)
    consumer.stop()
    sh("orbit sub deliveries $held # expired")
    sh("orbit sub grant $first --attempts 1")
    sh("orbit sub grant $unknown --attempts 1")
    sh("orbit sub discard $second")
    sh("orbit sub deliveries $held --state discarded")
    sh("orbit sub grant-expired $held --attempts 1")


def closing(sh):
    sh.values["retired"] = done(sh.program(subscribe, "retired"))
    sh("orbit sub close $retired # without a terminal")
    for end in ("", " # again", " --json"):
        sh(f"orbit sub close $retired --yes{end}")
    sh("orbit sub close $unknown --yes")
    for command in ("show", "pause", "resume"):
        sh(f"orbit sub {command} $retired")
    sh.values["successor"] = done(sh.program(subscribe, "retired"))
    assert sh.values["successor"] != sh.values["retired"], "the operation key must create a new subscription"
    sh("orbit sub close $successor --yes")


def dashboard(sh):
    sh("receiver dashboard --page 127.0.0.1:0 --page-buttons # without a token")
    variables = {"RECEIVER_HANDLER": "is.not:imported", "RECEIVER_PAGE_TOKEN": PASSWORD}
    running = sh.start("receiver dashboard --page 127.0.0.1:0", **variables)
    probe("receiver dashboard", running.says(r"url\W+http://127\.0\.0\.1:(\d+)\D"), [PAGE, LIVEZ])
    assert {f"receiver dashboard: {request}" for request in (PAGE, LIVEZ)} <= set(accepted)
    running.stop()


def receiver(sh):
    subscription = os.environ["ORBIT_SUBSCRIPTION_ID"] = sh.values["consumed"]
    sql(INBOX, "CREATE TABLE results (state TEXT, error_code TEXT, result TEXT)")

    # Two views have their task's version from another event, so the real events are refused.
    other = "f" * 32
    for task in (sh.values["bad"], sh.values["idle"]):
        [version] = sql(PLATFORM, f"SELECT version FROM tasks WHERE task_id = '{task}'")
        view = f"'task-result-view', '{sh.values['queue']}', '{task}', {version}, '{other}', 'FAILED'"
        sql(INBOX, f"INSERT INTO receiver_task_views VALUES ({view}, NULL, 1, NOW(), NOW())")
    os.environ["RECEIVER_HANDLER"] = "shop:on_result"
    running = sh.start("receiver consume --http 127.0.0.1:0", RECEIVER_BATCH_SIZE="1")
    sh.values["port"] = running.says(LISTENING)
    until(lambda: len(deliveries(subscription, "ACKED")) == 3, "acknowledgements")
    until(lambda: sql(INBOX, "SELECT COUNT(*) FROM receiver_quarantine") == [2], "refused events")
    probe("receiver --http", sh.values["port"])
    sh.values["refused"], sh.values["unwanted"] = expire(subscription, 2)
    sh("receiver status --http 127.0.0.1:$port")
    running.stop()
    sh("orbit sub deliveries $consumed # with causes")
    sh("receiver status # with problems")
    sh("receiver verify --platform # with problems")
    sh("receiver quarantine list")
    sh("receiver quarantine expired")
    sh("receiver quarantine show $refused --show-event")
    sh("receiver quarantine show $unknown")
    sh("receiver quarantine retry $refused # still refused")
    sql(INBOX, f"DELETE FROM receiver_task_views WHERE last_event_id = '{other}'")
    sh("receiver quarantine show $refused --show-error # without an exception")
    sh("receiver quarantine retry $refused # the handler fails", RECEIVER_HANDLER="shop:broken")
    sh("receiver quarantine list # with a cause")
    sh("receiver quarantine show $refused --show-error")
    sh("receiver quarantine show $refused --show-error --json")
    sh("receiver quarantine retry $refused $unwanted")
    sh("receiver quarantine discard $unwanted --delivery")
    sh("receiver quarantine discard $unknown")
    sh("receiver quarantine grant --all --attempts 1")
    sh("receiver consume --page 127.0.0.1:0 --page-buttons # without a token")
    running = sh.start("receiver consume")
    until(lambda: len(deliveries(subscription, "ACKED")) == 5, "acknowledgements")
    running.stop()
    rows.extend(sql(INBOX, "SELECT CONCAT_WS(' ', state, error_code, result) AS one FROM results ORDER BY one"))

    sh("receiver status")
    sh("receiver status --json")
    sh("receiver doctor")
    sh("receiver doctor --json")
    sh("receiver verify --platform")
    for name in ("good", "bad", "unknown"):
        sh(f"receiver show task ${name}")
    sh("receiver show task $good --show-result")
    sh("receiver show task --key good")
    [sh.values["event"]] = sql(INBOX, "SELECT last_event_id FROM receiver_task_views WHERE state = 'SUCCEEDED'")
    sh("receiver show event $event")
    sh("receiver show event $event --show-result")
    sh("receiver show event $unknown")
    tail = sh.start("receiver tail")
    tail.says(r"((?:.*event_id=.*\n){5})")
    tail.stop()
    sql(INBOX, "DELETE FROM receiver_task_views WHERE state = 'SUCCEEDED'")
    sh("receiver verify # a view is missing")
    sh("receiver rebuild-view --dry-run")
    sh("receiver rebuild-view")
    sh("receiver replay --missing --dry-run")
    sh("receiver replay --all")
    sh("receiver replay --earlier")
    sh("receiver replay --unhandled --dry-run")
    sh("receiver reprocess --run again --handler shop:nothing # without a mode")
    sh("receiver reprocess --run again --handler shop:nothing --idempotent --dry-run")
    sh("receiver reprocess --run again --handler shop:nothing --idempotent")
    sh("receiver reprocess --run some --handler shop:nothing --idempotent --type work --since 2020-01-01T00:00:00Z")
    sh("receiver reprocess --run broken --handler shop:absent --idempotent")
    sql(INBOX, "DELETE FROM results")  # or the rebuild would ask, and 0.14.0 has no --yes
    sh("receiver reprocess --run rebuilt --handler shop:on_result --rebuild results")
    sh("receiver reprocess --run rebuilt --abandon")
    sh("receiver bind --take-outbox")
    sh("receiver bind")
    sh("orbit sub show $consumed")
    sh("orbit sub deliveries $consumed --state acked")
    sh("receiver prune --older-than 1d --dry-run")
    sh("receiver prune --older-than 1d")
    sh("receiver prune --keys --older-than 730d --dry-run")
    sh("receiver prune --keys --key good")
    sh("receiver prune --older-than 1d --tasks # without its account")
    for flag in (" --dry-run", ""):
        sh(f"receiver prune --older-than 1d --tasks{flag}", ORBIT_RECEIVER_PRUNE_DSN=os.environ[INBOX])


def gap(sh):
    own = {"RECEIVER_NAME": "reopened", "RECEIVER_HANDLER": None, "ORBIT_SUBSCRIPTION_ID": None}
    sh.values["reopened"] = sh("receiver init --subscribe # to be closed", **own)["subscription_id"]
    sh("orbit sub close $reopened --yes")
    sh.values["missed"] = sh("orbit task submit nobody --payload 1 --key missed")["task_id"]
    sh("orbit task cancel $missed")
    assert sh("receiver init --subscribe # closed", **own)["subscription_id"] == sh.values["reopened"]
    assert sh("receiver verify --platform # with a gap", **own).code == 1
    sh("receiver replay --gap --dry-run", **own)
    assert sh("receiver replay --gap", **own)["applied"] == "1"
    sh("orbit sub deliveries $reopened")


def worker(sh):
    sh("orbit worker shop:absent")
    running = sh.start("orbit worker shop:runner")
    sh("orbit task submit echo --payload 1 --wait")
    running.stop()
    sh("receiver work shop:runner # not an App", RECEIVER_HANDLER=None)
    running = sh.start("receiver work shop:app --concurrency 1", RECEIVER_HANDLER=None)
    sh("orbit task submit double --payload 1 --wait --show-result")
    sh.values["crashed"] = sh("orbit task submit double --payload null --wait")["task_id"]
    running.stop()
    sh("orbit task show $crashed")
    sh("orbit task list --cause TypeError")
    payloads = ({True: 3}, {False: 3}, {None: 3}, {1: 3}, {1.5: 3})
    accepted.extend(f"the payload {one}" for one in payloads if sh.program(submit, one).wait().code == 0)


def outbox(sh):
    sh("receiver quarantine redeliver")
    sh("receiver dismiss")
    for option in ("--gap", "--earlier", "--unhandled", "--missing"):
        sh(f"receiver dismiss {option}")
    for name in ("retried", "discarded"):
        columns = "operation_key, queue_id, handler, request, request_bytes, request_sha256, state, reason"
        row = f"'{name}', '', 'work', '{{}}', 2, '', 'refused', 'why', '2026-01-01', '2026-01-01'"
        sql(INBOX, f"INSERT INTO receiver_outbox ({columns}, created_at, due_at) VALUES ({row})")
    sh("receiver outbox list")
    sh("receiver outbox list --json")
    sh("receiver status # with refused tasks")
    sh("receiver outbox retry retried")
    sh("receiver outbox discard discarded")
    sh("receiver outbox discard absent")
    sh("receiver outbox resubmit")


async def receive(message_key):
    from sqlalchemy import create_engine

    from receiver import first_time

    with create_engine(os.environ[INBOX].replace("mysql://", "mysql+pymysql://")).begin() as connection:
        print(first_time(connection, source="bank", key=message_key, content="paid"))


def messages(sh):
    assert done(sh.program(receive, "evt_1")) == "True"
    sh("receiver show message evt_1")
    sh("receiver show message evt_1 --source bank")
    sh("receiver show message evt_1 --source bank --json")
    sh("receiver show message absent --source bank")
    for end in (" --dry-run", "", " # again"):
        sh(f"receiver prune --messages --source bank --key evt_1{end}", ORBIT_RECEIVER_PRUNE_DSN=os.environ[INBOX])
    assert done(sh.program(receive, "evt_1")) == "True"


def schedules(sh):
    # Its first turn is a year away, whatever the date is.
    sh("orbit schedule create yearly nobody --every 365d --payload 1 --label shop=north")
    sh("orbit schedule pause yearly")
    sh("orbit schedule show yearly --show-payload")
    sh("orbit schedule show absent")
    sh("orbit schedule list")
    sh("orbit schedule run yearly")
    sh("orbit schedule resume yearly")
    sh("orbit schedule update yearly --cron '0 0 29 2 *' --zone Asia/Shanghai")
    sh("orbit schedule delete yearly")


def administration(sh):
    for kind in ("application", "namespace"):
        sh(f"orbit-admin {kind} create other")
        sh(f"orbit-admin {kind} list")
    sh("orbit-admin queue create other --namespace other --environment test")
    sh("orbit-admin queue create other --namespace absent --environment test")
    sh("orbit-admin queue retention $queue --days 30")
    sh("orbit-admin queue list")
    sh("orbit-admin prune --dry-run")
    sh("orbit-admin prune")
    sh(f"orbit-admin credentials create {SCOPE} --output $folder/second.json")
    *_, sh.values["credential"] = sql(PLATFORM, "SELECT credential_id FROM credentials ORDER BY created_at")
    sh("orbit-admin credentials rotate $credential --keep-old-for 1h --output $folder/third.json")
    sh("orbit-admin credentials list")
    sh("orbit-admin credentials revoke $credential")
    sh("orbit-admin credentials revoke $unknown")
    sh("orbit-admin credentials list --all")
    sh("orbit task list # revoked", ORBIT_CREDENTIALS_FILE=str(sh.folder / "second.json"))


async def send(kind):
    import embedded_shop

    print(embedded_shop.send(kind, kind))


def embedded(sh):
    """Celery's tasks, in a database of their own. At the end, its Orbit becomes a separate one."""
    for name in ("ORBIT_URL", "ORBIT_CREDENTIALS_FILE", "ORBIT_SUBSCRIPTION_ID", "RECEIVER_HANDLER", PLATFORM):
        os.environ.pop(name, None)
    sh("receiver init --embedded # it has had a separate Orbit")
    os.environ.update({INBOX: os.environ["SHOP_DSN"], "SHOP_BACKEND": str(sh.folder)})
    sh("receiver init --embedded --switch")
    sql(INBOX, "CREATE TABLE runs (name TEXT, version TEXT)")
    for kind in ("fails", "retries"):
        sh.values[kind] = done(sh.program(send, kind))
    running = sh.start("receiver work --app embedded_shop:app --hostname shop@compat --loglevel warning")
    until(lambda: sql(INBOX, "SELECT COUNT(*) FROM orbit_deliveries WHERE state = 'ACKED'") == [3], "the results")
    running.stop()
    sh("orbit task show $fails")
    sh("orbit task history $retries")
    sh("receiver show task $retries")
    sh("receiver status # embedded")
    sh("receiver tasks")
    sh("orbit queue pause -Q celery")
    sh("orbit queue resume -Q celery")
    sh("receiver quarantine resubmit --all", RECEIVER_HANDLER="embedded_shop:app")
    sh("receiver init --separate")
    sh("orbit-admin adopt # with other tables", ORBIT_MYSQL_DSN=os.environ[INBOX])
    others = (table for table in sql(INBOX, "SHOW TABLES") if "orbit_" not in table)
    sql(INBOX, f"DROP TABLE {', '.join(others)}")
    sh("orbit-admin adopt", ORBIT_MYSQL_DSN=os.environ[INBOX])


def main():
    with Shell() as sh:
        sh.values["unknown"] = "0" * 32
        node = install(sh)
        for name in ("held", "consumed"):
            sh.values[name] = done(sh.program(subscribe))
        parts = (tasks, queues, subscriptions, closing, receiver, dashboard, outbox, messages, worker, schedules)
        for part in (*parts, gap, administration, embedded):
            part(sh)
            if part.__name__ in sys.argv[1:]:
                break
        node.stop()
        steps = {
            line: {"command": sh.command_of(line), "code": one.code, "output": one.output, "log": one.log[-300:]}
            for line, one in sh.steps.items()
        }
    print(json.dumps({"commands": list(sh.commands), "steps": steps, "accepted": accepted, "rows": rows}))


main()
