"""What each step of a history does. A step is the name of a method here, with its arguments.

Any step is allowed at any time, and does nothing if it has nothing to work on. So a history stays valid when it is
shrunk. For the same reason, results are chosen by their position, where 0 is the newest.
"""

import signal
from datetime import UTC, datetime

from tests.support.operator.advice import Adviser
from tests.support.operator.audit import Auditor
from tests.support.operator.counts import Counts
from tests.support.operator.ledger import Failure, Ledger, Result
from tests.support.operator.reprocessing import Reprocessor
from tests.support.operator.slips import Elsewhere, Interrupted, Slip, Twice

_BEFORE_SUBSCRIBING = ("earlier", "backup early", "release", "node", "receiver", "commands")
"""The first other step makes the first subscription, and starts the receiver."""


class Operator:
    def __init__(self, site):
        self.site = site
        self.ledger = Ledger()
        self.counts = Counts()
        self.auditor = Auditor(site, self.counts)
        self.adviser = Adviser(site, self.ledger, self.auditor)
        self.reprocessor = Reprocessor(site, self.auditor.failures)
        self._has_subscribed = False
        self._backups = []
        self._orbit_backup = None
        self._times = []
        """A time just before each result."""

    def take(self, step):
        if not self._has_subscribed and not step.startswith(_BEFORE_SUBSCRIBING):
            self.subscribe()
        self.site.transcript.append(f"\n# {step}")
        name, *arguments = step.split()
        getattr(self, name)(*arguments)
        self._settle()

    # Results

    def earlier(self):
        """A result from before the first subscription, which older code has dealt with."""
        if not self._has_subscribed:
            self.arrive()

    def arrive(self, application="shop"):
        before = datetime.now(UTC)
        self._note_result(self.site.make_result(str(len(self.ledger.results)), application), before)

    def fail(self, application="shop"):
        """A result arrives for which the handler fails, until `fix`."""
        self.site.break_handler(len(self.ledger.results))
        self.arrive(application)

    def spoil(self, position):
        """The handler begins to fail for an existing result, which a replay may then meet."""
        if (result := _choose(self.ledger.results, position)) and not self.ledger.retries_of(result):
            self.site.break_handler(result.number)

    def worsen(self, position):
        """The handler begins to fail in another way for a result that it has refused."""
        if result := self._choose_refused(position):
            self.site.break_handler(result.number, "ValueError")

    def fix(self):
        self.site.fix_handler()

    def expire(self):
        """The failed results get their last attempt."""
        self.site.orbit_database.change(
            "UPDATE deliveries SET attempts = GREATEST(attempts, attempt_budget - 1)"
            " WHERE state = 'LEASED' AND cause IS NOT NULL"
        )
        self.site.end_delays()

    def wait(self):
        """Hours pass."""
        for _ in range(2):  # a loop may pause in the middle of its work
            self.site.run_loops()
        if self.site.is_receiving:
            self.ledger.note_time_to_report()
        self.site.end_delays()
        self.site.settle()
        if self.site.is_receiving and self.site.is_enabled and not self.site.is_holding_back:
            self.counts.note_time_to_report()

    def rerun(self, position):
        """Somebody retries a cancelled task by hand, and a worker lets each task that this makes succeed.

        The handler never fails for that task's result, which could then end without a call, unseen by `counts`.
        """
        cancelled = [result for result in self.ledger.results if result.retry_of is None]
        first = _choose([result for result in cancelled if result.number not in self.site.ever_broken], position)
        # A restored Orbit cannot know that the work is done.
        if first is None or any(retry.is_forgotten for retry in self.ledger.retries_of(first)):
            return
        self.site.run(f"orbit task retry {first.task_id}")
        before = datetime.now(UTC)
        waiting = self.site.orbit_database.column("SELECT task_id FROM tasks WHERE state = 'WAITING'")
        for number, task_id in enumerate(waiting, start=len(self.ledger.results)):
            self.site.switch(f"number-{task_id}").write_text(str(number))
        if waiting:
            ended = self.site.run_plainly(f"call work {len(waiting)}")
            assert ended.code == 0, ended.output
        for task_id in waiting:
            self._note_result(task_id, before, retry_of=first.number)

    # Refused results

    def discard(self, position, way="command"):
        """The way is `command`, `page` or `orbit`."""
        if result := self._choose_refused(position):
            if way == "page":
                is_done = has_effect = self.site.call("discard", result.delivery_id)
            else:
                command = "orbit sub discard" if way == "orbit" else "receiver quarantine discard"
                code, output = self.site.run(f"{command} {result.delivery_id}")
                is_done = code == 0
                has_effect = is_done and "state=ACKED" not in output  # Orbit leaves that as it is, and says so
            if is_done:
                self.ledger.note_discard(result, is_blind=way == "orbit")
            if has_effect:
                self.counts.note_discard(result.number, is_only_in_orbit=way == "orbit")

    def retry(self, position, way=""):
        """The position can be `--all`. The way can be `page` or `--include-discarded`."""
        if position == "--all":
            self.site.run("receiver quarantine retry --all")
        elif (result := self._choose_refused(position)) and way == "page":
            self.site.call("retry", result.delivery_id)
            self.site.run_loops(only_frequent=True)
        elif result:
            self.site.run(f"receiver quarantine retry {result.delivery_id} {way}")

    def redeliver(self):
        self.site.run("receiver quarantine redeliver")

    # The subscription

    def pause(self):
        self.site.run(f"orbit sub pause {self.site.subscription_id}")

    def resume(self):
        self.site.run(f"orbit sub resume {self.site.subscription_id}")

    def close(self):
        self.site.run(f"orbit sub close {self.site.subscription_id} --yes")
        self.site.stop_receiver()  # it would end by itself, but only within 30 s

    def subscribe(self):
        """A deploy, whose script ignores what `init` prints."""
        self._has_subscribed, before = True, self.site.subscription_id
        self.site.run("receiver init --subscribe")
        if self.site.subscription_id != before:  # a new subscription reports the earlier results anew
            self.ledger.has_given_up_earlier = False
        self.site.start_receiver()

    def rename(self):
        was_receiving, before = self._stop_receiver(), self.site.name
        self.site.name = f"{before}-x"
        if not self._bind():
            self.site.name = before
        self._start_if(was_receiving)

    # Processes

    def start(self):
        self.site.start_receiver()

    def stop(self):
        self.site.stop_receiver()

    def restart(self):
        self.stop()
        self.start()

    def kill(self):
        self.site.stop_receiver(signal.SIGKILL)

    def scale(self, instances):
        """From now on, the receiver has so many processes."""
        was_receiving = self._stop_receiver()
        self.site.instances = int(instances)
        self._start_if(was_receiving)

    def twin(self):
        """Somebody starts our handler under a second name, and closes that subscription after one result."""
        if not self.site.is_receiving:
            return
        name = {"RECEIVER_NAME": "twin", "CALLS": "calls-elsewhere"}
        before = set(self.site.read_subscriptions()) - self.site.foreign_subscriptions
        self.site.run("receiver init --subscribe", **name)
        made = set(self.site.read_subscriptions()) - before
        self.site.foreign_subscriptions |= made
        with self.site.stray_receiver(name) as has_started:
            self.arrive()
            if has_started:
                self.site.wait_for_deliveries(*made)
        for subscription_id in made:
            self.site.run(f"orbit sub close {subscription_id} --yes")

    def stray(self, which):
        """Somebody starts a receiver on the database of `staging`, or on a `copy` of ours, which would get our rows."""
        if self.site.is_receiving:
            with self.site.stray_receiver(self.site.settings_of(which)) as has_started:
                if has_started:
                    self.auditor.failures.append(Failure("a stray receiver starts", f"on the database of {which}"))

    # Slips. Each takes the step that follows it.

    def twice(self, *step):
        self._take_with(Twice(), step)

    def interrupted(self, actions, *step):
        """Each command is killed after so many commits and requests to Orbit, and is repeated."""
        self._take_with(Interrupted(actions, is_repeated=True), step)

    def abandoned(self, actions, *step):
        """The same, but it is not repeated."""
        self._take_with(Interrupted(actions, is_repeated=False), step)

    def elsewhere(self, which, *step):
        """The commands have the database of `staging`, or a `copy` of ours."""
        self._take_with(Elsewhere(self.site.settings_of(which)), step)

    def crash(self, *step):
        """Take a step in which each process dies as soon as it has stored a result."""
        self.site.switch("crash").touch()
        self.take(" ".join(step))
        self.site.switch("crash").unlink()

    # Deploys. Each first deploys what the order of an upgrade puts before it. Going back has the reverse order.

    def release(self):
        """As the first step, this lets a history begin with the tables and the processes of the old version."""

    def migrate(self):
        if self.site.code["tables"] == "old":
            self.site.code["tables"] = "new"
            self.site.migrate(self.site.orbit_database)
            self.site.migrate(self.site.database)

    def node(self, version):
        """Deploy the `old` or the `new` version of Orbit."""
        if self.site.code["node"] != version:
            if version == "new":
                self.migrate()
            else:
                self.receiver("old")
            was_receiving = self._stop_receiver()
            self.site.stop_node()
            self.site.code["node"] = version
            self.site.start_node()
            self._start_if(was_receiving)

    def receiver(self, version):
        """Deploy the `old` or the `new` version of the receiver, with its commands and its page."""
        self.commands(version)
        if self.site.code["receiver"] != version:
            was_receiving = self._stop_receiver()
            self.site.code["receiver"] = version
            self._start_if(was_receiving)

    def commands(self, version):
        """Deploy only the commands and the page, so that a receiver acts on what the other version has written."""
        if version == "new":
            self.node("new")
        self.site.code["commands"] = version

    # Backups

    def backup(self, _when=""):
        """With `early`, it can be from before the first subscription."""
        self._backups.append((self.site.database.back_up(), self.counts.snapshot(), self.site.code["tables"]))

    def restore(self, position="0", way="stopped"):
        """Load a backup of the receiver's database, and replay.

        The way `stopped` is the manual's. With `running`, the receiver is left running, and pauses. With `meddling`,
        somebody also retries all refused results while the user's table is loaded, and the inbox is not. With
        `restarting`, a supervisor restarts the receiver at that moment, and a result arrives. With `hasty`, the
        receiver is started without a replay, unless the backup is from before 0.14.0.
        """
        if not self._backups:
            return
        backup, snapshot, version = _choose(self._backups, position)
        has_last_table = "zzz_receiver_fence" in backup
        was_receiving = self.site.is_receiving
        if way in {"stopped", "hasty"}:
            self.site.stop_receiver()
        self._run_loops()  # the fence is then higher than the backup's
        self.site.database.load({table: rows for table, rows in backup.items() if table < "receiver_"})
        self.site.run_loops()
        if way == "meddling" and self.site.is_receiving:
            self.site.run("receiver quarantine retry --all")
        if way == "restarting" and self.site.is_receiving and has_last_table:
            self.kill()
            process = self.site.start_receiver("waiting for a restore")
            self.arrive()
            if '"consuming"' in process.output:
                self.site.settle()
        self.site.database.load({table: rows for table, rows in backup.items() if table >= "receiver_"})
        self.site.wait_for_start()
        if version != self.site.code["tables"]:
            if not has_last_table:  # the manual's step for a backup from before 0.14.0
                self.site.database.sql("DROP TABLE 0_receiver_fence, zzz_receiver_fence")
            self.site.migrate(self.site.database)
        self._observe()
        self.counts.note_restore(snapshot)
        if way != "hasty" or not has_last_table:
            self.site.run("receiver replay --missing")
        self._start_if(was_receiving)

    def backup_orbit(self):
        backup, version = self.site.orbit_database.back_up(), self.site.code["tables"]
        known = (len(self.ledger.results), self.ledger.has_given_up_earlier)
        self._orbit_backup = (backup, version, self.site.name, known, self.counts.snapshot())

    def restore_orbit(self):
        """Follow the manual, and repeat a rename that Orbit has forgotten."""
        if self._orbit_backup is None:
            return
        backup, version, name, known, snapshot = self._orbit_backup
        was_receiving = self._stop_receiver()
        self.site.stop_node()
        self.site.orbit_database.load(backup)
        self.site.orbit_database.reset_counters()
        if version != self.site.code["tables"]:
            self.site.migrate(self.site.orbit_database)
        self.site.start_node()
        self.ledger.note_orbit_restored(*known)
        self.counts.note_orbit_restored(snapshot)
        if name != self.site.name:
            self._bind()
        self.site.run("receiver replay --missing")
        self._start_if(was_receiving)

    # Other repairs

    def replay(self, option, position="0"):
        """`--since` and `--task` take the position of a result."""
        results = self.ledger.results
        chosen = _choose(results, position)
        if option in {"--since", "--task"} and chosen is None:
            return
        is_request = option == "--task" or (option == "--earlier" and not self.ledger.has_given_up_earlier)
        if option == "--since":
            option, results = f"--since {self._times[chosen.number].isoformat()}", results[chosen.number :]
        elif option == "--task":
            option, results = f"--task {chosen.task_id}", [chosen]
        process = self.site.run(f"receiver replay {option}")
        has_run = "applied=" in process.output or process.code == -signal.SIGKILL
        if is_request and has_run and not self.site.slip.is_elsewhere:
            self.ledger.note_request(results)
            if "skipped events" in process.output:
                self.ledger.note_skipped(results)

    def advice(self):
        """Follow one piece of advice of `status`."""
        self.adviser.follow_once()

    def dismiss(self, option=""):
        """The option is `--gap` or `--earlier`."""
        if option == "--earlier" and self.ledger.awaits_request:
            return
        self.adviser.run(f"receiver dismiss {option}".strip(), gives_up_gap=option == "--gap")

    def reprocess(self, mode=""):
        """The mode is `--idempotent` or `--rebuild`. While a rebuild is abandoned, a result arrives."""
        if mode == "--idempotent":
            self.reprocessor.correct()
        elif mode == "--rebuild":
            self.reprocessor.rebuild(meanwhile=self.arrive)
        else:
            self.reprocessor.run_without_mode()

    def prune(self, option=""):
        self.reprocessor.may_be_incomplete = True
        self.site.run(f"receiver prune --older-than 1d {option}")

    def retention(self, whose="queue"):
        """Remove all that can be removed, by the retention of the `queue`, or that of a running `worker`."""
        if whose == "queue":
            self.site.orbit_database.sql("UPDATE queues SET retention_days = 1")
            process = self.site.run("orbit-admin prune")
            assert process.code == 0, process.output
            self.site.orbit_database.sql("UPDATE queues SET retention_days = NULL")
        elif self.site.is_receiving:
            self.reprocessor.may_be_incomplete = True
            self.site.call("retention")

    def _take_with(self, slip, step):
        self.site.slip = slip
        self.take(" ".join(step))
        self.site.slip = Slip()

    def _note_result(self, task_id, before, retry_of=None):
        number, event_id = len(self.ledger.results), self.site.read_result_id(task_id)
        self._times.append(before)
        self.ledger.results.append(Result(number, task_id, event_id, self._has_subscribed, retry_of))

    def _run_loops(self):
        self.site.run_loops()
        self._settle()

    def _settle(self):
        self.site.settle()
        self._observe()

    def _observe(self):
        self.ledger.observe(self.site)
        self.counts.observe(self.site)
        self.counts.note_removed({result.number for result in self.ledger.results if not result.is_in_orbit})

    def _choose_refused(self, position):
        """The operator remembers each delivery that has ever failed."""
        return _choose([result for result in self.ledger.results if result.delivery_id], position)

    def _bind(self):
        return self.site.run("receiver bind", ORBIT_SUBSCRIPTION_ID=self.site.subscription_id).code == 0

    def _stop_receiver(self):
        was_receiving = self.site.is_receiving
        self.site.stop_receiver()
        return was_receiving

    def _start_if(self, was_receiving):
        if was_receiving:
            self.site.start_receiver()


def _choose(items, position):
    return items[-1 - int(position) % len(items)] if items else None
