"""Django searches a package with this name for an app's management commands."""
