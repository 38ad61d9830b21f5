"""What the network shows of files and of the status page. Each test has a network namespace with only its own processes."""

import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from cluster import TIMEOUT_SECONDS, data_may_fail, wait_until
from siblings import siblings_in

LINE = b"a line of a private file\n"
TEXT = LINE * 90_000
# An address of the namespace that is not one of loopback.
OUTSIDE = "192.0.2.1"


@pytest.fixture
def node(folder):
    with siblings_in(folder) as node:
        yield node


@contextmanager
def captured(node):
    """The bytes that cross the network meanwhile; they are there afterwards."""
    packets, command = bytearray(), [*node.prefix, sys.executable, Path(__file__).with_name("capture.py")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as capture:
        assert capture.stdout.readline()
        yield packets
        packets += capture.communicate(timeout=TIMEOUT_SECONDS)[0]
    assert capture.returncode == 0


def configure(node, engines, **keys):
    node.configure(*(node.section(number) for number in range(engines)), copies=1, **keys)


def wait_for_copies(node):
    wait_until("all copies are in sync", lambda: data_may_fail(node.json("dmg", "pool", "query", "tank")) > 0)


def start(node, engines, **keys):
    configure(node, engines, **keys)
    for number in range(engines):
        node.start(number)
    node.wait_for_all()
    node.run("dmg", "pool", "create", "--size", "256MiB", "tank")
    node.run("daos", "container", "create", "tank", "copied", "--type", "POSIX", "--file-oclass", "SX")
    wait_for_copies(node)
    (node.parent / "text").write_bytes(TEXT)


def shows_text(packets):
    assert len(packets) > len(TEXT), "the file has not crossed the network"
    return LINE in packets


@pytest.mark.parametrize("keys", [{}, pytest.param({"bulk_encryption": "off"}, marks=pytest.mark.slow)], ids=["default", "off"])
def test_a_capture_holds_plain_text_only_without_encryption(node, keys):
    def copy_shows_text(source, destination, **options):
        with captured(node) as packets:
            node.run("daos", "filesystem", "copy", source, destination, **options)
        return shows_text(packets)

    start(node, 3, **keys)
    node.run("daos", "container", "create", "tank", "encoded", "--type", "POSIX", "--file-oclass", "EC_2P1GX")
    afar = node.afar()
    seen = {
        # These clients use shared memory, so only engines use the network.
        "copies": copy_shows_text("text", "daos://tank/copied/near"),
        "cells": copy_shows_text("text", "daos://tank/encoded/near"),
        "write": copy_shows_text("text", "daos://tank/copied/far", env=afar),
        "read": copy_shows_text("daos://tank/copied/far", "read", env=afar),
        "read of cells": copy_shows_text("daos://tank/encoded/near", "decoded", env=afar),
    }
    assert seen == dict.fromkeys(seen, bool(keys))
    assert (node.parent / "read").read_bytes() == TEXT == (node.parent / "decoded").read_bytes()


@pytest.mark.slow
def test_an_engine_without_encryption_works_until_that_is_required(node):
    def restart(number, mode):
        if number in node.processes:
            node.kill(number)
        configure(node, 3, bulk_encryption=mode)
        node.start(number)

    def resync_shows_text(mode):
        node.kill(2)
        node.run("daos", "filesystem", "copy", "text", f"daos://tank/twice/{mode}", timeout=TIMEOUT_SECONDS)
        with captured(node) as packets:
            restart(2, mode)
            node.wait_for_all()
            wait_until("all replicas are in sync", lambda: data_may_fail(node.json("dmg", "pool", "query", "tank")) > 1)
        return shows_text(packets)

    configure(node, 3, bulk_encryption="offered")
    for number in range(3):
        node.start(number)
    node.wait_for_all()
    node.run("dmg", "pool", "create", "--size", "256MiB", "--properties", "rd_fac:2", "tank")
    node.run("daos", "container", "create", "tank", "twice", "--type", "POSIX", "--file-oclass", "SX")
    (node.parent / "text").write_bytes(TEXT)
    assert not resync_shows_text("required")
    assert resync_shows_text("off")
    log = node.parent / "0.log"
    assert "bulk data is not encrypted for an engine" in log.read_text()

    restart(0, "required")
    wait_until("the engine is refused", lambda: "bulk_encryption is required, so an engine" in log.read_text())
    restart(2, "offered")
    node.wait_for_all()
    node.run("daos", "filesystem", "copy", "daos://tank/twice/off", "read", timeout=TIMEOUT_SECONDS)
    assert (node.parent / "read").read_bytes() == TEXT


def test_an_engine_without_encryption_is_refused_by_default(node):
    configure(node, 2)
    node.start(0)
    configure(node, 2, bulk_encryption="off")
    node.start(1)
    log = node.parent / "0.log"
    wait_until("the engine is judged", lambda: "bulk" in log.read_text())
    assert "bulk_encryption is required, so an engine that has bulk_encryption: off is refused" in log.read_text()


def certificate(node, name):
    files = node.parent / f"{name}.pem", node.parent / f"{name}.key"
    names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=IP:127.0.0.1,IP:{OUTSIDE}"]
    kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    node.run("openssl", "req", "-x509", *kind, "-out", files[0], "-keyout", files[1], *names)
    return files


def test_wrong_settings_are_explained(node):
    def refusal(**keys):
        node.configure(node.section(0), telemetry_port=9191, **keys)
        return node.refused_start("--check")

    (cert, key), (_, other_key) = certificate(node, "one"), certificate(node, "other")
    assert "write off, offered or required" in refusal(bulk_encryption="on")
    assert "nothing is encrypted without `secret_file`" in refusal(bulk_encryption="required", secret_file=None)
    assert "telemetry_key_file: TLS needs a certificate and its key" in refusal(telemetry_cert_file=cert)
    assert "needs a chain of certificates" in refusal(telemetry_cert_file=key, telemetry_key_file=key)
    assert "needs a private key" in refusal(telemetry_cert_file=cert, telemetry_key_file=cert)
    assert "must begin with the certificate of" in refusal(telemetry_cert_file=cert, telemetry_key_file=other_key)
    node.run("openssl", "x509", "-in", cert, "-outform", "DER", "-out", der := cert.with_suffix(".der"))
    assert "x509 -inform DER" in refusal(telemetry_cert_file=der, telemetry_key_file=key)
    key.chmod(0o644)
    assert "chmod 600" in refusal(telemetry_cert_file=cert, telemetry_key_file=key)
    assert "chmod 600" in node.refused_start()


# Begins a record of the handshake that has 16 KiB, and sends its bytes so slowly that no single read times out.
DRIP = """
import socket, time
with socket.create_connection(("127.0.0.1", 9191)) as connection:
    connection.sendall(bytes([22, 3, 1, 64, 0]))
    while True:
        connection.sendall(b"x")
        time.sleep(0.2)
"""


def test_the_page_has_tls(node):
    def get(url, *options):
        return node.run("curl", "-sS", "--noproxy", "*", "-w", "%{http_code}", *options, url, check=False).stdout

    node.run("ip", "address", "add", OUTSIDE, "dev", "lo")
    (cert, key), password = certificate(node, "first"), node.parent / "password"
    password.touch(0o600)
    password.write_text("not a real password\n")
    files = {"telemetry_cert_file": cert, "telemetry_key_file": key, "telemetry_password_file": password}
    node.configure(node.section(0), telemetry_port=9191, **files)
    node.start(0)
    login, page = ("--user", "daos:not a real password"), f"https://{OUTSIDE}:9191"

    with captured(node) as packets:
        metrics = get(f"{page}/metrics", "--cacert", cert, *login)
    assert metrics.endswith("200") and "engine_" in metrics
    assert len(packets) > len(metrics) and b"engine_" not in packets and b"Basic" not in packets
    assert get(page, "--cacert", cert, "--tls-max", "1.2").endswith("401")
    assert get(f"http://{OUTSIDE}:9191/metrics", *login) == "this port speaks TLS: use https://\n400"
    assert get("http://127.0.0.1:9191/metrics", *login).endswith("200"), "local readers need no change"
    assert "Error: [Errno" in node.run(sys.executable, "-c", DRIP, check=False).stderr, "the time limit ends a handshake"

    trusted = node.parent / "trusted.pem"
    trusted.write_text(cert.read_text())
    new_cert, new_key = certificate(node, "second")
    new_cert.rename(cert)
    assert get(page, "--cacert", trusted, *login).endswith("200"), "half of a renewal keeps the old certificate"
    new_key.rename(key)
    assert get(page, "--cacert", cert, *login).endswith("200")
