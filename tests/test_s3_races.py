"""32 writers race with conditions through two gateways, while gateways and engines are killed. S3_RACE_ROUNDS sets the length."""

import hashlib
import http.client
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import TIMEOUT_SECONDS, wait_until
from gateways import Bucket, Gateway, refused

WRITERS = 32


class Race:
    def __init__(self, gateways):
        self.signer, self.bucket = gateways[0], Bucket(gateways[0].s3)
        self.connections = [
            http.client.HTTPConnection(gateways[number % 2].address, timeout=TIMEOUT_SECONDS) for number in range(WRITERS)
        ]
        self.in_doubt = set()

    def at_once(self, method, key, bodies, condition=None):
        """The status and body of each answer. A broken connection counts as 503."""
        path, answers = f"/{self.bucket.name}/{key}", []
        headers = self.signer.signed(method, path, {"Host": "gateway", **(condition or {})})
        random.shuffle(self.connections)
        for connection, body in zip(self.connections, bodies, strict=False):
            try:
                connection.request(method, path, body, headers)
            except OSError:
                connection.close()
        for connection in self.connections[: len(bodies)]:
            try:
                response = connection.getresponse()
                answers.append((response.status, response.read()))
            except (OSError, http.client.HTTPException):
                connection.close()
                answers.append((503, b""))
        return answers

    def read(self, key):
        status, body = wait_until(
            "it is read", lambda: [answer for answer in self.at_once("GET", key, [None]) if answer[0] != 503]
        )[0]
        assert status in (200, 404), body
        return body if status == 200 else None

    def step(self, key, before, bodies):
        """Returns what the key holds afterwards."""
        condition = {"If-Match": f'"{hashlib.md5(before).hexdigest()}"'} if before else {"If-None-Match": "*"}
        answers = dict(zip(bodies, self.at_once("PUT", key, bodies, condition), strict=True))
        assert {status for status, _ in answers.values()} <= {200, 412, 503}, answers.values()
        winners, unknown = ([body for body in bodies if answers[body][0] == status] for status in (200, 503))
        self.in_doubt.update((key, before, body) for body in unknown)
        after = self.read(key)
        if winners:
            assert winners == [after]
        else:
            assert (key, before, after) in self.in_doubt or len(unknown) == WRITERS and after == before
        return after


def test_one_writer_wins(gateway):
    with Gateway(gateway.system, key=gateway.key) as other:
        race, head = Race([gateway, other]), None
        for number in range(6):
            head = race.step("a/head", head, [os.urandom([9, 70_000][number % 2]) for _ in range(WRITERS)])
        assert not race.in_doubt


@pytest.mark.slow
def test_no_step_is_lost_beside_kills(cluster):
    cluster.start(3, copies=1)
    cluster.run("dmg", "pool", "create", "--size", "1GiB", "tank")
    cluster.wait_for_copies("tank")
    ended, kills = threading.Event(), []

    def kill(gateways):
        while not ended.wait(random.uniform(1, 3)):
            kills.append(victim := random.choice(gateways) if len(kills) % 4 else len(kills) // 4 % 3)
            if victim in gateways:
                victim.stop()
                victim.start()
            else:
                cluster.control("kill", victim)
                cluster.control("start", victim)
                cluster.wait_for_copies("tank")

    with (
        Gateway(cluster, "--threads", 1) as one,
        Gateway(cluster, "--threads", 1, key=one.key) as other,
        ThreadPoolExecutor() as pool,
    ):
        race, head, log = Race([one, other]), None, []
        killer = pool.submit(kill, [one, other])
        try:
            while len(log) < int(os.environ.get("S3_RACE_ROUNDS", "200")) or len(kills) < 5 and not killer.done():
                bodies = [os.urandom(16 if len(log) % 100 else 70_000) for _ in range(WRITERS)]
                head = race.step("table/head", head, bodies)
                log.append(race.step(f"table/log/{len(log)}", None, bodies))
        finally:
            ended.set()
        killer.result()
        assert all(race.read(f"table/log/{number}") == body for number, body in enumerate(log) if body)
        print(f"{len(log)} rounds, {len(kills)} kills, {len(race.in_doubt)} requests without an answer")
        cluster.run("dmg", "user", "revoke", "root")
        with refused("InvalidAccessKeyId"):
            one.s3.list_buckets()
