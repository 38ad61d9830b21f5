"""Stops, kills and evictions around one call.

A fault is a `Call` whose `mode` is `stop`, `kill` or `evict`. With `value` 0 it comes before the call, and otherwise so many microseconds
after its start. The engine is away until the call ends, but at most `length` milliseconds. Adapters give up after one second, so the first
request of a call can time out while its later ones succeed.
"""

import signal
import subprocess
import time
from collections.abc import Callable

from cluster import TIMEOUT_SECONDS, Engine, frozen

from comparing.adapters import Adapter
from comparing.calls import Call

EVICT = ("dmg", "pool", "evict", "tank")


def inject(engine: Engine, fault: Call, adapter: Adapter, send: Callable[[], None]) -> None:
    """Has `send` begin a call of `adapter`. Afterwards the engine serves again."""
    if fault.mode == "evict":
        return _evict(engine, fault, send)
    if fault.value:
        send()
        time.sleep(fault.value / 1e6)

    def stay_away() -> None:
        if not fault.value:
            send()
        adapter.answers_within(fault.length / 1e3)

    if fault.mode == "stop":
        assert engine.process
        with frozen(engine.process):
            stay_away()
    else:
        engine.stop(signal.SIGKILL)
        stay_away()
        engine.start()


def _evict(engine: Engine, fault: Call, send: Callable[[], None]) -> None:
    if not fault.value:
        engine.run(*EVICT)
        return send()
    # `dmg` takes longer to start than most calls take, so it gets a lead.
    with subprocess.Popen(EVICT, env=engine.environment, stdout=subprocess.DEVNULL) as eviction:
        time.sleep(fault.value * 5 / 1e6)
        send()
        assert eviction.wait(TIMEOUT_SECONDS) == 0
