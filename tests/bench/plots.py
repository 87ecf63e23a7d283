"""Small plots as SVG, side by side, for docs/reference/performance.md."""

import html, math

WIDTH, HEIGHT, OURS, OTHERS = 300, 220, "#0072b2", "#9a9a9a"


def page(panels):
    placed = [f'<g transform="translate({at * WIDTH})">{panel}</g>' for at, panel in enumerate(panels)]
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {len(panels) * WIDTH} {HEIGHT}" '
                      'font-family="sans-serif" font-size="11"><rect width="100%" height="100%" fill="white"/>', *placed, "</svg>\n"])


def text(x, y, words, anchor="start", weight="normal"):
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{html.escape(str(words))}</text>'


def number(value):
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def bars(title, values):
    """The scale is logarithmic, since the slowest peer takes a hundred times as long as the fastest."""
    least, most = min(values.values()) / 2, max(values.values())
    parts, step = [text(10, 18, title, weight="bold")], (HEIGHT - 40) / len(values)
    for at, (name, value) in enumerate(sorted(values.items(), key=lambda item: item[1])):
        y, length = 32 + at * step, (WIDTH - 140) * math.log(value / least) / math.log(most / least)
        colour = OURS if name.startswith("rhumb") else OTHERS
        parts += [text(88, y + 10, name, "end"), text(96 + length, y + 10, number(value)),
                  f'<rect x="92" y="{y:.0f}" width="{length:.0f}" height="12" fill="{colour}"/>']
    return "".join(parts)


def line(title, values):
    """Over a logarithmic axis, with each point labelled."""
    least, most = min(values), max(values)
    points = [(40 + (WIDTH - 80) * math.log(x / least) / math.log(most / least),
               HEIGHT - 40 - (HEIGHT - 90) * y / max(values.values()), x, y) for x, y in values.items()]
    parts = [text(10, 18, title, weight="bold"), f'<path d="M20 {HEIGHT - 40}H{WIDTH - 20}" stroke="{OTHERS}"/>',
             text(WIDTH / 2, HEIGHT - 8, "concurrent streams", "middle"),
             f'<polyline fill="none" stroke="{OURS}" stroke-width="2" points="{" ".join(f"{x:.0f},{y:.0f}" for x, y, *_ in points)}"/>']
    for left, top, x, y in points:
        parts += [f'<circle cx="{left:.0f}" cy="{top:.0f}" r="3" fill="{OURS}"/>', text(left, top - 8, number(y), "middle"),
                  text(left, HEIGHT - 25, f"{x:,}", "middle")]
    return "".join(parts)
