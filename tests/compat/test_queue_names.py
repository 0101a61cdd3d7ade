"""The last release without the names of workers beside today's, with two nodes on one database."""

import json

import pytest

from tests.compat.installation import Installation
from tests.compat.releases import PROGRAMS, TODAY

LAST_WITHOUT_NAMES = "63de22ce"


@pytest.mark.long
def test_only_todays_worker_at_todays_node_has_a_name_and_the_others_ignore_a_pause(tree_of, mysql, tmp_path):
    old = tree_of(LAST_WITHOUT_NAMES)
    with Installation(old, mysql, tmp_path) as site:
        TODAY.run(site.environ, "orbit-admin", "migrate")
        with TODAY.node(site.environ) as new_node:

            def run_task(worker, node, queue_name):
                task_id = worker.run(node, PROGRAMS / "two_queues.py", queue_name).strip()
                shown = json.loads(TODAY.run(new_node, "orbit", "task", "show", task_id, "--json"))
                return shown["state"], "worker" in shown

            assert run_task(TODAY, new_node, "bulk") == ("SUCCEEDED", True)
            TODAY.run(new_node, "orbit", "queue", "pause", "-Q", "bulk")
            for worker, node in ((old, new_node), (TODAY, site.environ)):
                assert run_task(worker, node, "bulk") == ("SUCCEEDED", False)
            assert not json.loads(old.run(new_node, "orbit", "queue", "resume", "--json"))["paused"]
            with TODAY.start(site.environ, "orbit", "queue", "pause", "-Q", "mail") as refused:
                refused.communicate(timeout=60)
            assert refused.returncode == 1
