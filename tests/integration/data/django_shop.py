"""A Django site with SQLite, uploads and a queue, and a client that records acknowledged writes."""

import contextlib
import http.client
import itertools
import json
import threading

from tests.support.nodes.cluster import wait

_SETUP = "import os, sys\nos.environ['DJANGO_SETTINGS_MODULE'] = 'shop.settings'\n"
_FIELDS = "name = models.TextField()", "done = models.BooleanField(default=False)"
_FILES = {
    "manage.py": f"""{_SETUP}
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
""",
    "shop/__init__.py": "",
    "shop/wsgi.py": f"""{_SETUP}
from django.core.wsgi import get_wsgi_application
application = get_wsgi_application()
""",
    "shop/settings.py": """
import os
from pathlib import Path
SECRET_KEY, ALLOWED_HOSTS, INSTALLED_APPS, ROOT_URLCONF = "key", ["*"], ["shop"], "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
""",
    "shop/models.py": f"""
from django.db import models
class Order(models.Model):
    {"; ".join(_FIELDS)}
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": f"""
from django.db import migrations, models
FIELDS = dict(id=models.AutoField(primary_key=True), {", ".join(_FIELDS)})
class Migration(migrations.Migration):
    operations = [migrations.CreateModel("Order", list(FIELDS.items()))]
""",
    "shop/urls.py": """
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.http import JsonResponse
from django.urls import path
from shop.models import Order
def order(request, name):
    Order.objects.create(name=default_storage.save(name, ContentFile(name)))
    orders = Order.objects.all()
    return JsonResponse({o.name: o.done for o in orders if default_storage.exists(o.name)})
urlpatterns = [path("<name>", order)]
""",
    "shop/management/commands/work.py": """
import time
from django.core.management.base import BaseCommand
from shop.models import Order
class Command(BaseCommand):
    def handle(self, **options):
        while True:
            Order.objects.filter(done=False).update(done=True)
            time.sleep(0.1)
""",
}


def write_app(directory, settings):
    for name, text in _FILES.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text + settings * name.endswith("settings.py"))


class Client:
    """Adds orders. Each response must have the row and the upload of every acknowledged one."""

    def __init__(self, port):
        self.acknowledged, self.lost, self._done = [], set(), set()
        self._port, self._numbers = port, itertools.count()

    @contextlib.contextmanager
    def writing(self):
        stop = threading.Event()

        def write():
            while not stop.wait(0.1):
                self.order()

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        assert not self.lost

    def order(self):
        """Return whether the site has acknowledged a new order."""
        name = f"order{next(self._numbers)}"
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=10)
        try:
            connection.request("POST", f"/{name}")
            orders = json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException):
            return False
        finally:
            connection.close()
        self.lost |= set(self.acknowledged) - orders.keys()
        self._done = {name for name, done in orders.items() if done}
        self.acknowledged.append(name)
        return True

    def wait_served(self):
        """Wait until the worker has processed a new order."""
        count = len(self.acknowledged)
        wait(lambda: self._done.intersection(self.acknowledged[count:]), "a processed order")
        assert not self.lost
