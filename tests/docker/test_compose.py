"""deploy/Dockerfile and deploy/compose.yaml, unchanged, on a real engine with stand-ins for the official images."""

import tomllib

import pytest

from tests.support.checkout import ROOT
from tests.support.contract.pages import Page
from tests.support.database.docker_engine import engine_or_skip
from tests.support.database.docker_images import add_mysql, add_python, conda_packages
from tests.support.processes.waiting import wait_until

pytestmark = pytest.mark.timeout(1200)

[GUIDE] = Page("inbox.md").blocks("With Docker Compose")
CHANGE_FOLDER, UP, *SUBMIT, SELECT = GUIDE.splitlines()
MYSQL = "mysql -ptrial --skip-column-names shop"
PAGE = "127.0.0.1:9480"


class Trial:
    """A shell in the folder of the compose file."""

    def __init__(self, engine):
        self.engine = engine

    def run(self, command):
        return self.engine.run("sh", "-ec", f"{CHANGE_FOLDER}; {command}", folder=ROOT).strip()

    def sql(self, statement):
        return self.run(f'docker compose exec mysql {MYSQL} -e "{statement}"')

    def wait_for(self, query, answer):
        wait_until(lambda: self.sql(query) == answer, f"{answer} from {query}", deadline_s=180)

    def follow(self, key):
        """Follow a result with the guide's commands."""
        for command in SUBMIT:
            self.run(command.replace("order-1", key))
        wait_until(lambda: f"{key}\tSUCCEEDED" in self.run(SELECT), f"the result of {key}", deadline_s=180)


@pytest.fixture(scope="module")
def engine():
    with engine_or_skip() as engine:
        add_python(engine)
        yield engine


@pytest.fixture(scope="module")
def trial(engine):
    add_mysql(engine)
    plugins = engine.folder / ".docker/cli-plugins"
    plugins.mkdir(parents=True)
    # Later versions only build with buildx, which Debian 12 does not have.
    (plugins / "docker-compose").symlink_to(conda_packages("docker-compose=2") / "bin/docker-compose")
    trial = Trial(engine)
    try:
        trial.run(UP)
        yield trial
    finally:
        print(trial.run("docker compose logs --tail=20"))
        trial.run("docker compose down --volumes")
    assert engine.leftovers() == []


def test_the_image_runs_this_version_without_root(engine):
    engine.run("docker", "build", "-f", "deploy/Dockerfile", "-t", "result-inbox", ".", folder=ROOT)

    run = ("docker", "run", "--rm", "--read-only")
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert version in engine.run(*run, "result-inbox", "--version")
    assert engine.run(*run, "--entrypoint=id", "result-inbox", "-u") == "10001\n"


def test_the_guide_leads_to_a_result(trial):
    trial.follow("order-1")
    trial.run("docker compose exec receiver receiver status")
    assert "succeeded" in trial.run(f"curl --fail --user me:only-for-this-trial 'http://{PAGE}/task?id=order-1'")


def test_ports_are_published_only_on_loopback(trial):
    listening = {line.split()[3] for line in trial.run("ss --no-header --listening --tcp --numeric").splitlines()}

    assert listening == {"127.0.0.1:8080", "127.0.0.1:9464", PAGE}
    for address in listening - {PAGE}:
        trial.run(f"curl --fail http://{address}/readyz")


def test_a_result_is_applied_once_after_a_kill_before_its_commit(trial):
    # The trigger counts the handler's updates, and holds each one while another session has the lock.
    trial.sql(
        "CREATE TABLE updates (order_key VARCHAR(128), passed INT);"
        "CREATE TRIGGER counted AFTER UPDATE ON orders FOR EACH ROW"
        " INSERT INTO updates VALUES (NEW.order_key, GET_LOCK('gate', 600) AND RELEASE_LOCK('gate'))"
    )
    trial.run(f"""docker compose exec --detach mysql {MYSQL} -e "DO GET_LOCK('gate', 600), SLEEP(600)" """)
    trial.wait_for("SELECT IS_FREE_LOCK('gate')", "0")
    for command in SUBMIT:
        trial.run(command.replace("order-1", "killed"))
    trial.wait_for("SELECT COUNT(*) > 0 FROM information_schema.PROCESSLIST WHERE STATE = 'User lock'", "1")

    trial.run("docker compose kill receiver")

    assert trial.run("docker wait $(docker compose ps --all --quiet receiver)") == "137"
    trial.sql("KILL " + trial.sql("SELECT IS_USED_LOCK('gate')"))
    assert "killed\tNEW" in trial.run(SELECT)
    trial.run(UP)
    trial.wait_for("SELECT DISTINCT state FROM orbit.deliveries", "ACKED")
    assert "killed\tSUCCEEDED" in trial.run(SELECT)
    assert trial.sql("SELECT order_key FROM updates") == "killed"


@pytest.mark.parametrize("command", ["down", "restart"])
def test_data_is_kept_over_a_restart(trial, command):
    trial.follow(f"before-{command}")
    checksums = "CHECKSUM TABLE orders, receiver_inbox, receiver_task_views, orbit.tasks"
    before = trial.sql(checksums)
    assert "NULL" not in before

    trial.run(f"docker compose {command}")
    trial.run(UP)

    assert trial.sql(checksums) == before
    trial.follow(f"after-{command}")


def test_the_set_up_steps_outlast_a_start_before_mysql(trial):
    """`docker compose restart` can cause this order."""
    steps = "$(docker compose ps --all --quiet orbit-init receiver-init)"

    def both_have_failed():
        counts = trial.run(f"docker inspect --format '{{{{.RestartCount}}}}' {steps}").split()
        return len(counts) == 2 and "0" not in counts

    trial.run("docker compose stop mysql orbit worker receiver")
    trial.run(f"docker start {steps}")
    wait_until(both_have_failed, "a retry of both steps", deadline_s=180)

    trial.run(UP)
    trial.follow("after-an-early-start")
