"""Results with the marker, such as those that releases up to 0.14.0 have stored for an `exactly_once` task."""

from orbit.protocol import marker


def hand_back(task_id, tag, payload):
    return marker.build(task_id, tag) | {"payload": payload}
