"""The commands and options that need an App.

work         `receiver work`
reload       its option --reload
application  imports the app that --app names
"""
