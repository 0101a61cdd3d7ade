"""The command `orbit`, for the Python of a site."""

from orbit import launch

launch.orbit()
