"""Which way to a real MySQL is taken, decided on facts."""

from __future__ import annotations

from orbit.sandbox.mysql.sources import DSN_VARIABLE, Finding, Plan, ServerSource, plan, report

YES = Finding(usable=True, says="it is there")


def no(says: str) -> Finding:
    return Finding(usable=False, says=says)


def test_ways_are_tried_in_the_order_of_the_design() -> None:
    findings = {
        ServerSource.DEBIAN: YES,
        ServerSource.PATH: YES,
        ServerSource.DOCKER: YES,
        ServerSource.ENVIRONMENT: no("not set"),
    }

    assert plan(findings).candidates == (ServerSource.DOCKER, ServerSource.PATH, ServerSource.DEBIAN)


def test_a_dsn_in_the_environment_is_the_only_candidate() -> None:
    findings = {
        ServerSource.ENVIRONMENT: YES,
        ServerSource.DOCKER: YES,
        ServerSource.PATH: YES,
        ServerSource.DEBIAN: YES,
    }

    assert plan(findings) == Plan((ServerSource.ENVIRONMENT,), {})


def test_without_docker_the_mysqld_on_path_comes_before_a_download() -> None:
    findings = {
        ServerSource.ENVIRONMENT: no("not set"),
        ServerSource.DOCKER: no("no engine"),
        ServerSource.PATH: YES,
        ServerSource.DEBIAN: YES,
    }

    assert plan(findings).candidates == (ServerSource.PATH, ServerSource.DEBIAN)


def test_mariadb_on_path_is_passed_over_and_its_reason_is_kept() -> None:
    findings = {ServerSource.DOCKER: no("no engine"), ServerSource.PATH: no("it is MariaDB"), ServerSource.DEBIAN: YES}

    assert plan(findings) == Plan(
        (ServerSource.DEBIAN,), {ServerSource.DOCKER: "no engine", ServerSource.PATH: "it is MariaDB"}
    )


def test_nothing_usable_leaves_no_candidate() -> None:
    findings = dict.fromkeys(ServerSource, no("no"))

    assert plan(findings).candidates == ()


def test_the_report_names_the_ways_in_order_and_what_each_said() -> None:
    said = {
        ServerSource.DEBIAN: "no apt",
        ServerSource.PATH: "there is none",
        ServerSource.DOCKER: "no engine",
        ServerSource.ENVIRONMENT: "not set",
    }

    assert report(said).splitlines() == [
        "no MySQL server available; all ways failed:",
        f"  the server in {DSN_VARIABLE}: not set",
        "  a Docker container: no engine",
        "  mysqld on the PATH: there is none",
        "  mysql-server-core, downloaded with apt: no apt",
    ]
