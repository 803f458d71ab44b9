"""A Django site in one file. It uses its client while it loads, and so before gunicorn forks."""

import os

from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from cluster import WAIT_MAX

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={"default": {"BACKEND": "mks_client.django.cache.MksCache", "OPTIONS": {"timeout": WAIT_MAX}}},
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    MKS_SESSIONS={"timeout": WAIT_MAX},
    ROOT_URLCONF=__name__,
    SECRET_KEY="of this test",
    SESSION_ENGINE="mks_client.django.sessions",
)
COUNTER = os.environ["COUNTER"]


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    cache.set("page", "text")
    assert cache.get_many(["page", "absent"]) == {"page": "text"}
    return HttpResponse(f"{request.session['visits']} {cache.incr(COUNTER)}")


urlpatterns = [path("", visit)]
wsgi, asgi = get_wsgi_application(), get_asgi_application()
cache.set(COUNTER, 0, timeout=None)
