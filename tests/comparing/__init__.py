"""The comparing test: random file calls through each interface, beside a local folder. tests/test_interfaces.py runs it.

| Module | Job |
|---|---|
| `calls` | the calls, their answers, and the protocol of adapters |
| `generator`, `shrinking` | sequences of calls, and the shortest one with the same difference |
| `interfaces`, `adapters` | the calls that each interface has; the processes that make them |
| `worker`, `posix`, `library`, `filesystems`, `command_line`, `planted` | the adapters in Python |
| `file_calls.c`, bench/src/bin/file_calls.rs | the adapters in C and Rust |
| `stage`, `faults` | containers, mounts and adapters that serve many sequences; stops, kills and evictions |
| `comparison`, `snapshots` | one sequence on both sides; the comparison of trees |
| `intended` | the table of intended differences |
| `search` | many sequences, and the report of their differences |
"""
