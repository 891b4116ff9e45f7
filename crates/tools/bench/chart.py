"""Draws the chart of docs/benchmarks.md. Reads the output of a benchmark run, and prints SVG."""

import sys

# The title of each panel, the name of its rows in the run, and the programs to compare.
PANELS = [
    ("Puts per second, one server", "{}: put, 64 clients", ["etcd", "Consul"]),
    ("Gets per second", "{}: get, 64 clients", ["etcd", "Consul"]),
    ("Puts per second, three servers", "{}: three servers, put, 64 clients", ["etcd"]),
    (
        "CPU per write in a quiet cluster, ms (less is better)",
        "{}: three servers, CPU per write at 200 a second",
        ["etcd"],
    ),
    (
        "Memory with 50,000 keys, MB (less is better)",
        "{}: memory with 50000 keys",
        ["etcd", "Consul"],
    ),
    (
        "CPU per balanced request, µs (less is better)",
        "http, {}: core time per request",
        ["nginx", "HAProxy"],
    ),
]
PANEL_WIDTH, PANEL_HEIGHT, BAR_WIDTH = 400, 110, 240

# A median, a minimum and a maximum.
Figure = tuple[float, float, float]


def read_figure(table: list[str], name: str) -> Figure:
    for line in table:
        if line.startswith(f"| {name} |"):
            median, spread = line.split("|")[2:4]
            low, high = spread.split(" - ")
            return float(median.split()[0]), float(low), float(high)
    sys.exit(f'the input has no row "{name}": run the cases peers, three-servers and balancer-http')


def draw_panel(title: str, figures: dict[str, Figure]) -> list[str]:
    scale = BAR_WIDTH / max(high for _, _, high in figures.values())
    shapes = [f'<text x="-66" y="22" font-weight="bold">{title}</text>']
    for number, (program, (median, low, high)) in enumerate(figures.items()):
        top, colour = 32 + 22 * number, "#b6bec8" if number else "#5b9bf0"
        shapes += [
            f'<text x="-66" y="{top + 13}">{program}</text>',
            f'<rect y="{top}" width="{median * scale:.0f}" height="17" fill="{colour}"/>',
            f'<path d="M{low * scale:.0f} {top + 8.5}H{high * scale:.0f}" stroke="black"/>',
            f'<text x="{high * scale + 6:.0f}" y="{top + 13}">{float(f"{median:.3g}"):,g}</text>',
        ]
    return shapes


def main() -> None:
    table = sys.stdin.readlines()
    size = f'width="{2 * PANEL_WIDTH}" height="{len(PANELS) // 2 * PANEL_HEIGHT}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        f'<rect {size} fill="white"/>',
    ]
    for number, (title, name, peers) in enumerate(PANELS):
        figures = {it: read_figure(table, name.format(it)) for it in ["Tribune", *peers]}
        row, column = divmod(number, 2)
        lines.append(f'<g transform="translate({80 + column * PANEL_WIDTH} {row * PANEL_HEIGHT})">')
        lines += [*draw_panel(title, figures), "</g>"]
    print(*lines, "</svg>", sep="\n")


if __name__ == "__main__":
    main()
