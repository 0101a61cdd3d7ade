"""The dashboard: the user's tasks, with buttons. Django's admin and `--page` show the same pages.

visit       what a web server must tell the pages, and what they need to read
fields      reads a list's conditions from a request, and writes them into links
pages       what each page shows
decisions   what a button asks, and how far it has come
changes     carries out an action on some tasks
site        finds the page for a request, and turns an outage into a message
worker      serves the pages at the address of `receiver work --page`

The pages work without JavaScript, load nothing from other hosts, and only have relative links.
It needs the extra `web`.
"""
