"""The work of the commands, one file each: they read settings, call the modules below, and print.

Their options and help texts are in `receiver.cli`, which loads a file by its name.
"""
