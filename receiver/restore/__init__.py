"""Notice that the database went back to an earlier state, and bring back the results that it has lost.

fence       notices a dump that is loaded under a running receiver
memory      decides from the fence whether a restore has begun, and whether it is over
loss        finds events that were acknowledged and are not stored
gone        finds lost events that Orbit no longer has either
lost_tasks  finds submitted tasks that Orbit has lost, because its own database went back
watch       repeats these checks while a receiver runs
recovery    what that receiver does before a check, and after a loss
replay      reads events from Orbit, and stores those that are missing
derived     compares the tasks that the handler has derived in a replay with those in Orbit
excused     which events need not be stored
deliveries  reads deliveries and their events from Orbit
"""
