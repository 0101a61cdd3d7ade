"""A Django site with the dashboard in its admin.

settings   as unkind as a site can be
apps       replaces the default admin site
urls       the default admin, a second one, and what the process has
servers    the site for WSGI and ASGI
site       installs, serves and visits it
"""
