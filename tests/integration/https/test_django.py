"""A Django project with production settings works behind a domain."""

import base64
import hashlib
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.integration.https.sites import OPTIONS
from tests.interop.net_nodes import ctl
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import NetNode, lan
from tests.support.servers.acme import Client, pebble
from tests.support.servers.browser import browser, skip_reason

STACK = f"""
x-code: &code
  artifact: ./app
  secret_env: {{SECRET_KEY: key}}

services:
  migrate:
    image: host
    command: sh -c '{PYTHON} manage.py migrate && {PYTHON} manage.py createsuperuser --noinput'
    environment:
      DATABASE: ${{DATABASE}}
      DJANGO_SUPERUSER_USERNAME: ada
      DJANGO_SUPERUSER_EMAIL: ada@shop.test
      DJANGO_SUPERUSER_PASSWORD: analytical
    x-swarmd: *code
    deploy: {{mode: replicated-job, restart_policy: {{condition: none}}}}
  web:
    image: host
    command: {PYTHON} -m gunicorn --threads 4 shop.wsgi
    environment:
      DATABASE: ${{DATABASE}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-swarmd:
      <<: *code
      auto_port: true
      health_http: /admin/login/
      domains: [shop.test, www.shop.test=shop.test]
    healthcheck: {{interval: 1s, timeout: 20s, start_period: 60s}}
    deploy: {{replicas: 2}}

secrets:
  key: {{environment: SHOP_KEY}}
"""
SETTINGS = """
import os
DEBUG = False
SECRET_KEY = os.environ["SECRET_KEY"]
DATABASES["default"]["NAME"] = os.environ["DATABASE"]
ALLOWED_HOSTS = ["shop.test"]
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
SECURE_SSL_REDIRECT = SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = True
"""


def create_project(directory: Path) -> None:
    """Generate Django's default project, and add the settings for production."""
    (app := directory / "app").mkdir()
    subprocess.run([PYTHON, "-m", "django", "startproject", "shop", app], check=True)
    with (app / "shop/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    (directory / "compose.yml").write_text(STACK)
    (directory / "production.env").write_text(
        f"SHOP_KEY={secrets.token_hex()}\nDATABASE={directory}/db.sqlite3\n"
    )


def log_in(address: str, certificate: x509.Certificate) -> None:
    """Log in to the admin site. Of the test CA's certificates, Chromium accepts only this one."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    pin = base64.b64encode(hashlib.sha256(key).digest()).decode()
    flags = (f"--host-resolver-rules=MAP shop.test {address}",)
    with browser(*flags, f"--ignore-certificate-errors-spki-list={pin}") as page:
        page.open("http://shop.test/admin/")
        assert page.run("location.href") == "https://shop.test/admin/login/?next=/admin/"
        assert page.run("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        page.run("id_username.value = 'ada', id_password.value = 'analytical'")
        page.click("[type=submit]")
        page.wait("location.search === '' && document.readyState === 'complete'")
        assert "Site administration" in page.text()


def test_django_accepts_a_login(tmp_path: Path):
    require_modules("django", "gunicorn")
    if reason := skip_reason():
        pytest.skip(reason)
    create_project(tmp_path)
    with lan() as net, NetNode(net.host(), *OPTIONS) as node, pebble(net.host()) as ca:
        address, laptop = node.host.address, net.host()
        ca.set_default_address(address)
        node.run()
        ctl(node, "proxy", "enable", *ca.options)
        files = (f"--compose-file={tmp_path}/compose.yml", f"--env-file={tmp_path}/production.env")
        ctl(node, "stack", "deploy", *files, "shop")

        client, login = Client(laptop, ca.root), "https://shop.test/admin/login/"
        certificate = client.wait(address, login).certificate
        redirect = client.wait(address, "https://www.shop.test/admin/login/", 308)
        assert redirect.headers["Location"] == login
        assert "CSRF verification failed" in client.request(address, login, b"username=ada").text

        namespace = f"/run/netns/{laptop.name}"
        with ThreadPoolExecutor(1, "", enter_network_namespace, (namespace,)) as thread:
            thread.submit(log_in, address, certificate).result()
