# Alerting rules for Prometheus. docs/operations.md says for each alert what it means and what to do.
# severity "page": somebody must act now. severity "ticket": somebody must act, but it can wait until the morning.
# runbook_url is a path in this repository. Put the address of your copy in front of it, so that people can click on it.
# If this Prometheus does not scrape any receiver, or any Orbit node, remove the group of the missing ones.
groups:
  - name: receiver
    rules:
      - alert: ReceiverDown
        expr: up == 0 and on (job, instance) last_over_time(receiver_build_info[1d]) or on () absent(receiver_build_info)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ with $labels.instance }}The receiver {{ . }} does not answer{{ else }}No receiver answers{{ end }}."
          runbook_url: "docs/operations.md#receiverdown"
      - alert: ReceiverNotConnected
        expr: receiver_connected == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A receiver has had no session with Orbit for 5 minutes."
          runbook_url: "docs/operations.md#receivernotconnected"
      - alert: ReceiverCannotStore
        expr: receiver_outage == 1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "A receiver cannot store events, because of its database or its handler."
          runbook_url: "docs/operations.md#receivercannotstore"
      - alert: ReceiverCommitsUnconfirmed
        expr: receiver_oldest_unconfirmed_seconds > 300
        labels: {severity: page}
        annotations:
          summary: "For 5 minutes it has been unknown whether an event is stored."
          runbook_url: "docs/operations.md#receivercommitsunconfirmed"
      - alert: ReceiverRefusesEvents
        # A handler that fails once usually succeeds a second later. So it only counts if the quarantine stays in use.
        expr: >-
          sum by (outcome) (increase(receiver_events_total{outcome=~"event_conflict|version_conflict|invalid"}[15m])) > 0
          or (sum by (outcome) (increase(receiver_events_total{outcome="handler_failed"}[15m])) > 0
          unless on () max(min_over_time(receiver_quarantined_events[2m])) == 0)
        labels: {severity: ticket}
        annotations:
          summary: "Events cannot be stored: {{ $labels.outcome }}."
          runbook_url: "docs/operations.md#receiverrefusesevents"
      - alert: ReceiverEventsMissing
        expr: max(receiver_missing_events) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Acknowledged events are missing. `receiver status` says how to bring them back."
          runbook_url: "docs/operations.md#receivereventsmissing"
      - alert: ReceiverHandlerMistake
        expr: receiver_handler_mistakes_total > 0
        labels: {severity: page}
        annotations:
          summary: "Your handler writes outside its transaction, so rows can be doubled or lost."
          runbook_url: "docs/operations.md#receiverhandlermistake"
      - alert: ReceiverOutboxWaits
        expr: max(receiver_outbox_oldest_waiting_seconds) > 300
        labels: {severity: page}
        annotations:
          summary: "Committed tasks have not reached Orbit for 5 minutes."
          runbook_url: "docs/operations.md#receiveroutboxwaits"
      - alert: ReceiverOutboxRefused
        expr: max(receiver_outbox_tasks{state="refused"}) > 0 or max(receiver_outbox_changed_tasks) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Tasks in the outbox wait for a person: {{ $value }}."
          runbook_url: "docs/operations.md#receiveroutboxrefused"
      - alert: ReceiverFlowHeld
        expr: max(receiver_flows{state=~"held|lost"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Tasks that wait for others cannot go on without a person: {{ $value }}."
          runbook_url: "docs/operations.md#receiverflowheld"
      - alert: ReceiverBeatDown
        expr: min(receiver_beat_in_charge) == 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Celery's scheduler has not worked for 5 minutes, so no periodic task is sent."
          runbook_url: "docs/operations.md#receiverbeatdown"
      - alert: ReceiverQuarantineOpen
        expr: max(receiver_quarantined_events) > 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "Refused events wait for a person: {{ $value }}."
          runbook_url: "docs/operations.md#receiverquarantineopen"
      - alert: ReceiverGivesUpEvents
        expr: increase(receiver_last_attempts_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "Events were not stored in their last attempt."
          runbook_url: "docs/operations.md#receivergivesupevents"
      - alert: ReceiverBehind
        expr: histogram_quantile(0.9, sum by (le) (rate(receiver_event_age_seconds_bucket[10m]))) > 60
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "A tenth of the events is stored more than a minute after the change of the task."
          runbook_url: "docs/operations.md#receiverbehind"

  - name: orbit
    rules:
      - alert: OrbitDown
        expr: up == 0 and on (job, instance) last_over_time(orbit_build_info[1d]) or on () absent(orbit_build_info)
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ with $labels.instance }}The node {{ . }} does not answer{{ else }}No node of Orbit answers{{ end }}."
          runbook_url: "docs/operations.md#orbitdown"
      - alert: OrbitDatabaseDown
        expr: orbit_database_up == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The database of Orbit does not answer, or too slowly."
          runbook_url: "docs/operations.md#orbitdatabasedown"
      - alert: OrbitCommitsStalled
        expr: max(orbit_commits_stalled) == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The database of Orbit confirms no COMMIT, so nothing can be changed."
          runbook_url: "docs/operations.md#orbitcommitsstalled"
      - alert: OrbitTasksWait
        expr: max by (queue) (orbit_oldest_waiting_task_seconds) > 300 unless on (queue) max by (queue) (orbit_queue_paused) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "A task in {{ $labels.queue }} has been waiting for a worker for more than 5 minutes."
          runbook_url: "docs/operations.md#orbittaskswait"
      - alert: OrbitDeliveriesWait
        expr: max by (queue) (orbit_oldest_pending_delivery_seconds) > 300
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "No receiver has taken an event of {{ $labels.queue }} for more than 5 minutes."
          runbook_url: "docs/operations.md#orbitdeliverieswait"
      - alert: OrbitDeliveriesExpired
        expr: max by (queue) (orbit_deliveries{state="EXPIRED"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Deliveries of {{ $labels.queue }} have no attempts left."
          runbook_url: "docs/operations.md#orbitdeliveriesexpired"
      - alert: OrbitTasksNeedReview
        # The second metric only counts as long as all nodes are too old to have the first.
        expr: (max by (queue) (orbit_tasks_to_review) or max by (queue) (orbit_tasks{state="NEEDS_REVIEW"})) > 0
        labels: {severity: ticket}
        annotations:
          summary: "Tasks of {{ $labels.queue }} need a decision by a person."
          runbook_url: "docs/operations.md#orbittasksneedreview"
      - alert: OrbitSweeperLate
        expr: max(orbit_overdue_seconds) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Expired leases are not ended, so their tasks and events are stuck."
          runbook_url: "docs/operations.md#orbitsweeperlate"
      - alert: OrbitSchedulesStuck
        expr: max(orbit_schedules_failing) > 0 or max(orbit_schedules_late_seconds) > 60
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "A schedule does not make its tasks."
          runbook_url: "docs/operations.md#orbitschedulesstuck"
      - alert: OrbitErrors
        expr: sum(rate(orbit_requests_total{status=~"5.."}[5m])) / sum(rate(orbit_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "More than 5 % of the requests to Orbit fail."
          runbook_url: "docs/operations.md#orbiterrors"
