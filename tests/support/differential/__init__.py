"""Runs the same functions in a plain transaction on an application's own connection, and as a handler.

projects          the applications: a framework, and the settings of its connections and its server
differences       the differences that stay, each with its reason
functions         makes functions of steps
table, values     what the steps work on
sql_steps         steps with SQL that runs both as text and on a raw cursor
cursor_steps      steps with the rest of a raw cursor's interface
later_steps       steps with `execute_later`
with_sqlalchemy   an application with SQLAlchemy, and steps with Core and the ORM
with_django       an application with Django
django_steps      steps with Django's ORM
__main__          the process of one application
variables         the same, for a process that changes each session variable
comparison        starts these processes for a test
sessions          random programs with several sessions, listeners and connections, for `transaction.join`

To cover something new, add a step, a value or a project. DIFFERENTIAL_SEED=7 generates other functions.
"""
