"""Detect that a database was restored to an earlier state, and recover the results that it has lost.

An event is *lost* if the receiver has acknowledged it to Orbit, but the inbox does not have it. The *loss check* looks
for such events, and a *replay* fetches them from Orbit and stores them again.

fence             detects a backup that is being loaded under a running receiver
fence_state       decides from the fence's readings whether a restore has begun or is over (no I/O)
loading           lets a start wait while a backup is half loaded
halt              ends the process instead of pausing it, if an embedded Orbit's tables are restored too
loss              finds events that were acknowledged to Orbit, but are not stored
permanent_loss    finds lost events that Orbit no longer has either
exemptions        finds the events that need not be stored
lost_tasks        finds submitted tasks that Orbit has lost, because its own database was restored
lost_rows         asks whether a result must wait, because its row in the outbox is lost
watch             repeats the check for lost events while a receiver runs, and holds new ones back after a loss
recovery          what that receiver does before each check, and after a loss
replay            reads events from Orbit again, and stores those that are missing
replayed          treats a result as replayed if a retry stores it after its replay
checks            what a feature can check before a replay stores a result
adoption          has Orbit record replayed events that it did not owe this receiver
gap               finds the results that the handler has not had, and that only a replay brings
unhandled         passes it those that were stored while it was not set
deliveries        reads and records deliveries and their events in Orbit
"""
