"""A backend whose password is the token in a file, which stands for a service such as AWS's IAM."""

import os
from pathlib import Path

from django.db.backends.mysql import base


class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        token = Path(os.environ["SITE_TOKEN_SERVICE"]).read_text()
        return super().get_connection_params() | {"password": token}
