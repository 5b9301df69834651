"""A Django project with Celery is safe with the README's file, as a user with sudo deploys it."""

import json
import shlex
import textwrap

from tests.packages.examples.steps import ADDRESS, SITE, no_failed_requests
from tests.packages.manual import README
from tests.support.manual.doc_page import code_blocks

COMPOSE = code_blocks(README)[0]
KEY = "django-insecure-4$k9$abc_(x)#2$$z"
FILES = {
    "compose.yml": COMPOSE,
    ".gitignore": ".env\n.venv\n__pycache__\n",
    ".env": f"SECRET_KEY={KEY}\nALLOWED_HOSTS={ADDRESS}\n",
    "requirements.txt": "celery[redis]==5.5.3\ndjango==5.2.7\ngunicorn==23.0.0\n"
    "psycopg2-binary==2.9.11\n",
    "shop/settings.py": """
        import os

        DEBUG = False
        SECRET_KEY = os.environ["SECRET_KEY"]
        ALLOWED_HOSTS = [os.environ["ALLOWED_HOSTS"]]
        ROOT_URLCONF = "shop.urls"
        INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
        MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}
    """,
    "shop/celery.py": """
        import os

        from celery import Celery

        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
        app = Celery(broker="redis://localhost")

        @app.task
        def register(name):
            from django.contrib.auth.models import User

            User.objects.create(username=name)
    """,
    "shop/urls.py": """
        from django.conf import settings
        from django.contrib.auth.models import User
        from django.http import JsonResponse
        from django.urls import path

        from shop.celery import register

        def index(request):
            if "name" in request.GET:
                register.delay(request.GET["name"])
            users = User.objects.count()
            return JsonResponse({"version": 1, "users": users, "key": settings.SECRET_KEY})

        urlpatterns = [path("", index)]
    """,
    "shop/management/commands/bill.py": """
        from django.contrib.auth.models import User
        from django.core.management import BaseCommand

        class Command(BaseCommand):
            def handle(self, **options):
                print("billed", User.objects.count())
    """,
}
LINES = f"{SITE} -w '\\n'"
LISTENERS = "ss -Hltn | awk '{sub(/.*:/, \"\", $4); print $4}'"


def as_alice(script):
    return f"su - alice -c {shlex.quote(f'set -e; cd ~/shop; {script}')}"


def create_project(cloud, server, files):
    server.check("""
        apt install git postgresql redis-server python3-venv
        ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime
        useradd --create-home --shell /bin/bash alice
        echo 'alice ALL=NOPASSWD: ALL' >/etc/sudoers.d/alice
        su - postgres -c 'createuser alice; createdb --owner alice shop'
    """)
    project = server.tree / "home/alice/shop"
    for name, text in files.items():
        (path := project / "own" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text))
    cloud.publish_wheels(project / "own/requirements.txt", "3.13")
    server.check("chown -R alice: /home/alice")
    prepare = """
        python3 -m venv .venv; .venv/bin/pip install -r own/requirements.txt
        .venv/bin/django-admin startproject shop .; cp -aT own .; rm -r own
        git init; git add .; git -c user.name=a -c user.email=a@example.com commit -m start
    """
    server.check(as_alice(prepare))


class TestDjango:
    def test_rejected_health_check_names_the_option(self, cloud, server):
        create_project(cloud, server, FILES)
        status, output = server.run(as_alice("sudo swarmd deploy"))
        assert (status, "health_host" in output) == (1, True), output

    def test_deploy(self, cloud, server):
        add_host = f"sed -i 's|health_http: /|&, health_host: {ADDRESS}|' compose.yml"
        server.check(as_alice(f"{add_host}; sudo swarmd deploy; sudo swarmd status --check"))
        assert json.loads(cloud.client.check(f"{SITE}/?name=bob"))["key"] == KEY
        cloud.client.wait(f"""{SITE} | grep '"users": 1'""", 60)
        assert set(server.check("ps -o user= -C gunicorn,celery").split()) == {"alice"}

    def test_schedule_is_in_the_time_zone_of_the_server(self, server):
        assert "03:00" in server.check("swarmd status | grep billing")
        assert "billed 1" in server.check("swarmd restart billing; swarmd logs billing")

    def test_second_release_fails_no_request(self, cloud, server):
        change = """sed -i 's/"version": 1/"version": 2/' shop/urls.py"""
        with no_failed_requests(cloud, LINES):
            server.check(as_alice(f"{change}; sudo swarmd deploy"))
        assert json.loads(cloud.client.check(SITE))["version"] == 2

    def test_other_machine_reaches_only_the_published_port(self, cloud, server):
        ports = {"8000", *server.check(LISTENERS).split()}
        assert {"4242", "5432", "6379"} < ports
        connect = f"busybox nc -w 2 {ADDRESS} {{}} -e true".format
        assert {port for port in ports if not cloud.client.run(connect(port))[0]} == {"8000"}

    def test_no_release_has_the_secret(self, server):
        assert len(server.check("find /var/lib/swarmd* -name manage.py").split()) >= 2
        assert server.check("find /var/lib/swarmd* -name .env") == ""
