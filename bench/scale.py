#!/usr/bin/env python3
"""Draws what systems of many engines cost: sim --scale 100,300,1000 --rd-fac 1 --json | bench/scale.py >docs/scale.svg"""
import json, math, sys

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 640, 360, 60, 170, 24, 44
NAMES = {"heartbeats": "heartbeats of a second", "create": "make a pool", "open": "open a container",
         "close": "close it", "loss": "lose an engine", "connect": "connect"}
COLOURS = ["#1f77b4", "#ff7f0e", "#2ca02c", "#d62728", "#9467bd", "#8c564b"]

rows = [json.loads(line) for line in sys.stdin]
sizes = [row["engines"] for row in rows]
most = max(row[name]["leader_messages"] for row in rows for name in NAMES)
decades = math.ceil(math.log10(most))

def across(engines):
    first, last = math.log10(sizes[0]), math.log10(sizes[-1])
    return LEFT + (math.log10(engines) - first) / (last - first) * (WIDTH - LEFT - RIGHT)

def up(messages):
    return HEIGHT - BOTTOM - math.log10(max(messages, 1)) / decades * (HEIGHT - TOP - BOTTOM)

print(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12">')
print(f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/><text x="8" y="14">messages of the leader</text>')
for decade in range(decades + 1):
    y = up(10 ** decade)
    print(f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{y:.1f}" y2="{y:.1f}" stroke="#ddd"/>')
    print(f'<text x="{LEFT - 6}" y="{y + 4:.1f}" text-anchor="end">{10 ** decade:,}</text>')
for engines in sizes:
    print(f'<text x="{across(engines):.1f}" y="{HEIGHT - BOTTOM + 18}" text-anchor="middle">{engines:,}</text>')
print(f'<text x="{(LEFT + WIDTH - RIGHT) / 2}" y="{HEIGHT - 8}" text-anchor="middle">engines</text>')
ends = sorted(NAMES, key=lambda name: up(rows[-1][name]["leader_messages"]))
lowest = 0
for name, colour in zip(ends, COLOURS):
    points = [(across(row["engines"]), up(row[name]["leader_messages"])) for row in rows]
    line = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
    print(f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>')
    lowest = max(lowest + 15, points[-1][1])
    print(f'<text x="{WIDTH - RIGHT + 8}" y="{lowest + 4:.1f}" fill="{colour}">{NAMES[name]}</text>')
print("</svg>")
