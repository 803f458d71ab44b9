"""Login sessions that expire by themselves.

Usage: sessions.py login USER [SECONDS] | sessions.py whoami COOKIE | sessions.py logout COOKIE
"""

import secrets
import sys
from datetime import timedelta

from mks_client import Client

LIFETIME = timedelta(minutes=30)

with Client(keyspace="sessions") as sessions:
    match sys.argv[1:]:
        case ["login", user, *seconds]:
            cookie = secrets.token_hex(16)
            sessions.put(cookie, user, ttl=float(seconds[0]) if seconds else LIFETIME)
            print(cookie)
        case ["whoami", cookie]:
            session = sessions.get(cookie)
            print(f"{session.text}, until {session.expires:%H:%M:%S} UTC" if session else "not logged in")
        case ["logout", cookie]:
            sessions.delete(cookie)
        case _:
            sys.exit(__doc__)
