"""The numbers of MySQL's errors to which some code reacts. `orbit.mysql.errors` says what each means for a lane.

This module is outside `orbit.mysql`, because code on the application's own connection must not load that package.
"""

from typing import Final

TOO_MANY_CONNECTIONS: Final = 1040
DATABASE_DENIED: Final = 1044
ACCESS_DENIED: Final = 1045
NULL_NOT_ALLOWED: Final = 1048
NO_SUCH_DATABASE: Final = 1049
TABLE_EXISTS: Final = 1050
NO_SUCH_COLUMN: Final = 1054
DUPLICATE_KEY: Final = 1062
SYNTAX_ERROR: Final = 1064
NO_SUCH_SESSION: Final = 1094
KILL_DENIED: Final = 1095
HOST_DENIED: Final = 1130
TABLE_DENIED: Final = 1142
COLUMN_DENIED: Final = 1143
NO_SUCH_TABLE: Final = 1146
PACKET_TOO_LARGE: Final = 1153
TOO_MANY_USER_CONNECTIONS: Final = 1203
NOT_ROLLED_BACK: Final = 1196
LOCK_WAIT_TIMEOUT: Final = 1205
DEADLOCK: Final = 1213
ROW_IS_REFERENCED: Final = 1217
USER_LIMIT_REACHED: Final = 1226
PRIVILEGE_DENIED: Final = 1227
UNKNOWN_TIME_ZONE: Final = 1298
NO_SUCH_SAVEPOINT: Final = 1305
ROW_IS_REFERENCED_BY: Final = 1451
DATA_OUT_OF_RANGE: Final = 1690
NO_ROLLBACK_TABLE: Final = 1785
AUTO_INCREMENT_CONFLICT: Final = 1869
TOOK_TOO_LONG: Final = 3024
LOCK_NOWAIT: Final = 3572

# The driver's own.
CANNOT_CONNECT_TO_SOCKET: Final = 2002
CANNOT_CONNECT_TO_HOST: Final = 2003
CONNECTION_LOST: Final = 2013
CLIENT_PACKET_TOO_LARGE: Final = 2020
