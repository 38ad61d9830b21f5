"""Each finding of `dmg system check` has a metric, and a rule in `alerts.yml` that reads it."""

import json
import re
import subprocess

import pytest
from cluster import REPOSITORY, wait_until

CHECK = REPOSITORY / "client/cli/src/dmg/check"
RULES = dict(re.findall(r"alert: (\w+)\n +expr: (.*)", (REPOSITORY / "engine/package/alerts.yml").read_text()))
KIND = re.compile(r'(engine_\w+_findings)\{[^}]*kind="(\w+)"')


def metrics(system, name, *options):
    return system.json("dmg", "telemetry", "metrics", "--filter", name, *options)["metrics"]


def test_each_kind_that_dmg_finds_names_its_alerts():
    kinds = re.findall(r"(.*)\npub const (\w+): Level", (CHECK / "rules.rs").read_text())
    assert len(kinds) > 20
    for comment, kind in kinds:
        named = set(re.findall(r"`(Daos\w+)`", comment))
        assert named and named <= set(RULES), kind
    for path in {*CHECK.glob("*.rs"), CHECK.with_suffix(".rs"), CHECK.parent / "drives.rs"} - {CHECK / "rules.rs"}:
        code = path.read_text().replace('starts_with("wrong")', "")
        assert not re.findall(r'"(?:wrong|careful)\b.*|\b(?:Wrong|Careful)\b', code), f"{path.name}: add a kind to rules.rs"


def test_each_finding_of_an_engine_names_its_alert():
    code = (REPOSITORY / "engine/src/node/alerts.rs").read_text()
    named = re.findall(r"// Alert: `(\w+)`", code)
    assert len(named) == len(re.findall(r"Finding::(?:fault|warning)\(", code)) and set(named) <= set(RULES)


def test_each_kind_that_engines_count_has_a_rule(shared_engine):
    counted = {KIND.match(series).groups() for series in metrics(shared_engine, "_findings")}
    assert counted == {kind for rule in RULES.values() for kind in KIND.findall(rule)}


@pytest.fixture(scope="module")
def promtool():
    """Debian's package is only unpacked, because its installation would start a server."""
    folder = REPOSITORY / "target/prometheus"
    if not (program := folder / "usr/bin/promtool").exists():
        folder.mkdir(parents=True, exist_ok=True)
        script = (
            "apt-get download prometheus || { apt-get update && apt-get download prometheus; }; dpkg-deb -x *.deb .; rm *.deb"
        )
        subprocess.run(["sh", "-ec", script], cwd=folder, check=True)
    return program


def test_no_rule_or_panel_mixes_two_systems():
    for name, rule in RULES.items():
        assert not re.search(r"\b(sum|count|min|max|avg|group)\b(?! by \(job\b)", rule), name
    assert not re.search(r'"expr": .*engine_\w+\b(?!\{job=)', (REPOSITORY / "engine/package/grafana.json").read_text())


@pytest.mark.slow
def test_prometheus_tells_two_systems_apart(promtool, folder):
    def system(job, leads="1x200", version="1", lost="0x200", release="1x200"):
        labels = f'job="{job}",instance="{job}:9191"'
        return {
            f"up{{{labels}}}": "1x200",
            f'engine_release{{{labels},version="{version}"}}': release,
            f"engine_system_leads{{{labels}}}": leads,
            f'engine_system_findings{{{labels},kind="data_lost"}}': lost,
        }

    def case(series, *firing):
        """`firing` has the name and job of each alert, at the end of three days."""
        samples = [{"labels": f'{{alertname="{name}",job="{job}"}}'.replace(',job=""', ""), "value": 1} for name, job in firing]
        check = {"expr": 'count by (alertname, job) (ALERTS{alertstate="firing"})', "eval_time": "3d", "exp_samples": samples}
        inputs = [{"series": name, "values": values} for name, values in {'up{job="node"}': "1x200", **series}.items()]
        return {"interval": "30m", "input_series": inputs, "promql_expr_test": [check]}

    cases = [
        case(system("a") | system("b", version="2")),
        case(system("a") | system("b", leads="0x200"), ("DaosNobodyLeads", "b")),
        case(system("a") | system("b", leads="1 1", release="1 1"), ("DaosNobodyLeads", "b")),
        case(system("b", leads="1 1", release="1 1"), ("DaosNobodyLeads", "b")),
        case(system("a") | system("b", leads="1 0x100 1x100")),
        case(system("a", lost="1x200") | system("b"), ("DaosDataLost", "a")),
        case({}, ("DaosNobodyLeads", "")),
    ]
    tests = {"rule_files": [str(REPOSITORY / "engine/package/alerts.yml")], "evaluation_interval": "30m", "tests": cases}
    (folder / "tests.yml").write_text(json.dumps(tests))
    subprocess.run([promtool, "test", "rules", folder / "tests.yml"], check=True)


def test_a_full_pool_shows_beside_an_empty_one(engine):
    engine.run("dmg", "pool", "create", "--size", "128MiB", "small")
    engine.run("daos", "container", "create", "small", "home", "--type", "POSIX")
    assert max(metrics(engine, "fullest_percent").values()) < 90
    engine.run("daos", "filesystem", "put", "daos://small/home/file", input="x" * (128 << 20), check=False)
    wait_until("scrapers see it", lambda: max(metrics(engine, "fullest_percent").values()) >= 90)


@pytest.mark.slow
def test_the_counts_follow_a_pool_that_lacks_replicas(cluster):
    running = {0, 1, 2}

    def await_found(*kinds):
        def found():
            engines = (metrics(cluster, "engine_system_findings", "--dir", cluster.folder / str(rank)) for rank in running)
            return sorted(KIND.match(series)[2] for engine in engines for series, count in engine.items() if count)

        wait_until(f"the findings are {kinds}", lambda: found() == sorted(kinds), 60)

    cluster.start(3)
    cluster.run("dmg", "pool", "create", "--size", "300MiB", "--properties", "rd_fac:2,vpools_per_target:1", "tank")
    cluster.run("dmg", "pool", "create", "--size", "300MiB", "plain")
    await_found("no_repair_room")
    lost = cluster.json("dmg", "system", "leader-query")["leader"]
    running.remove(lost)
    cluster.control("wipe", lost)
    await_found("engine_out", "lacks_replicas", "data_unavailable")
    cluster.run("dmg", "system", "replace", "--force", lost, "--dir", cluster.folder / str(min(running)))
    await_found("engine_out", "lacks_replicas", "data_lost", "repair_waits")
    cluster.control("start", lost)
    running.add(lost)
    cluster.wait_for_copies("tank", 2)
    cluster.run("dmg", "pool", "destroy", "--force", "plain")
    cluster.run("dmg", "pool", "rebuild", "stop", "tank")
    await_found("no_repair_room", "rebuild_stopped")
