"""What the commands of all programs share: how they print objects and read durations, and shell completion.

Programs get one line for each object, and people a table.

printer                 prints objects on stdout
lines, tables           format them for programs and for people
celery                  prints a task with what Celery knows of it
progress                the progress bar
shell                   quotes the parts of a suggested command
options, app            the shared options, and --app
durations, ids, times   parse these kinds of arguments
examples                the examples at the end of a command's help
completion              the command `completion`
"""
