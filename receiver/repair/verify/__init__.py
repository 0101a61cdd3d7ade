"""Find out what is wrong with the tables of a receiver, and repair views from the inbox.

rules                       no I/O: what a row of the inbox says about itself and about the view of its task
reading                     both tables, page by page
examine                     find problems in the tables
platform                    find results that the inbox lacks, and submitted tasks that Orbit has lost
rebuild                     write events of the inbox to views that do not fit them
"""
