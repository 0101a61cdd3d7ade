"""Find out what is wrong with the tables of a receiver, and repair views from the inbox.

rules                       no I/O: what a row of the inbox says about itself and about the view of its task
reading                     both tables, page by page
examine, platform           find problems in the tables, and results that Orbit has but the inbox does not
outbox                      find tasks that the outbox has submitted, and Orbit has lost
rebuild                     write events of the inbox to views that do not fit them
"""
