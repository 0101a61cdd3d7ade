"""The commands and options that need the dashboard.

dashboard     `receiver dashboard`
page_servers  the option --page
resends       finds the tasks whose message came again, for `orbit task retry`
"""
