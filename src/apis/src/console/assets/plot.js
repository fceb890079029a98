// The load as lines over time, with the value under the pointer. The past comes from the nodes, the present from this page.

import { call, listen, nodeMillis, poll, state } from "./cluster.js";
import { segmented } from "./dialog.js";
import { clockText, count, duration, el, rate, svg } from "./dom.js";

const WIDTH = 600;
const HEIGHT = 96;
const GAP_MILLIS = 15_000;
const MINUTE = 60_000;
export const SPANS = [[10 * MINUTE, "10 min"], [60 * MINUTE, "1 h"], [360 * MINUTE, "6 h"]];
const PLOTS = [
    { name: "writes", title: "Writes", unit: "per second", format: rate },
    { name: "reads", title: "Reads", unit: "per second", format: rate },
    { name: "records", title: "Stream records read", unit: "per second", format: rate },
    { name: "lag", title: "Stream lag", unit: "entries", format: count },
];

/** The next of 1, 2, 5, 10, 20, ...: scales people read easily. */
function niceCeiling(value) {
    const power = 10 ** Math.floor(Math.log10(value));
    return [1, 2, 5, 10].map((step) => step * power).find((step) => step >= value * 0.999);
}

/** Runs of points without gaps: what was not measured is not drawn. */
function runs(points) {
    const found = [];
    let previous = null;
    for (const point of points) {
        if (point.value === null) {
            previous = null;
            continue;
        }
        if (previous === null || point.at - previous.at > GAP_MILLIS) {
            found.push([]);
        }
        found.at(-1).push(point);
        previous = point;
    }
    return found;
}

/**
 * Makes a plot. `format` writes a value. `draw` takes points `{at, value}`, oldest first, value null if unknown, the end and
 * the length of the time shown, and a note to be shown below.
 */
export function createPlot(title, unit, format) {
    const current = el("strong.plot-value", "–");
    const when = el("span.muted");
    const top = el("span.plot-top");
    const [ago, note] = [el("span"), el("span")];
    const area = svg("path.plot-area");
    const line = svg("path.plot-line");
    const mark = svg("line.plot-mark", { y1: 0, y2: HEIGHT, x1: -1, x2: -1 });
    const grid = [0, 0.5, 1].map((part) =>
        svg("line.plot-grid", { x1: 0, x2: WIDTH, y1: HEIGHT * part, y2: HEIGHT * part }));
    const picture = svg("svg", {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img",
        onpointermove: (event) => point(event), onpointerleave: () => rest(),
    }, grid, area, line, mark);
    const element = el("figure.plot",
        el("figcaption", el("span.plot-title", title), when, el("span.grow"), current, el("span.muted", ` ${unit}`)),
        el("div.plot-frame", top, picture),
        el("div.plot-foot", ago, note, el("span", "now")));
    let shown = [];
    let [end, span] = [0, 1];

    const x = (at) => WIDTH * (1 - (end - at) / span);

    function rest() {
        const last = shown.at(-1);
        current.textContent = format(last?.value ?? null);
        when.textContent = "";
        mark.setAttribute("x1", -1);
        mark.setAttribute("x2", -1);
    }

    function point(event) {
        const box = picture.getBoundingClientRect();
        const at = end - span * (1 - (event.clientX - box.left) / box.width);
        const nearest = shown.reduce(
            (best, candidate) => (Math.abs(candidate.at - at) < Math.abs(best.at - at) ? candidate : best), shown[0]);
        if (nearest) {
            current.textContent = format(nearest.value);
            when.textContent = clockText(nearest.at);
            mark.setAttribute("x1", x(nearest.at));
            mark.setAttribute("x2", x(nearest.at));
        }
    }

    function draw(points, now, millis, text) {
        shown = points;
        [end, span] = [now, millis];
        ago.textContent = `${duration(span)} ago`;
        const values = points.map(({ value }) => value ?? 0);
        const highest = Math.max(0, ...values);
        const scale = niceCeiling(Math.max(highest, 1));
        const y = (value) => HEIGHT * (1 - value / scale);
        const place = ({ at, value }) => `${x(at).toFixed(1)} ${y(value).toFixed(1)}`;
        const parts = runs(points);
        line.setAttribute("d", parts.map((run) => `M${run.map(place).join("L")}${run.length < 2 ? "h-8" : ""}`).join(""));
        area.setAttribute("d", parts.map((run) => `M${x(run[0].at).toFixed(1)} ${HEIGHT}L${run.map(place).join("L")}`
            + `L${x(run.at(-1).at).toFixed(1)} ${HEIGHT}Z`).join(""));
        top.textContent = format(scale);
        note.textContent = text;
        const summary = `now ${format(points.at(-1)?.value ?? null)}, highest ${format(highest)}`;
        picture.setAttribute("aria-label", `${title}: ${summary} in the last ${duration(span)}`);
        if (!picture.matches(":hover")) {
            rest();
        }
    }
    return { element, draw };
}

/** Fills an element with the plots, and keeps them up to date until the signal. */
export function showLoad(element, signal) {
    const plots = PLOTS.map(({ name, title, unit, format }) => ({ name, ...createPlot(title, unit, format) }));
    let [[span]] = SPANS;
    let past = [];
    const draw = () => {
        const [now, last] = [Date.now(), state.samples.at(-1)];
        const own = state.samples.filter(({ at, writes }) => writes !== null && at > (past.at(-1)?.at ?? 0));
        const samples = [...past, ...own].filter(({ at }) => at >= now - span);
        // A young cluster fills the width, too.
        const shown = Math.min(span, Math.max(MINUTE / 2, now - (samples[0]?.at ?? now)));
        const failed = ["rejected", "unavailable", "unknown"].filter((kind) => last?.[kind] > 0);
        for (const plot of plots) {
            plot.draw(samples.map((sample) => ({ at: sample.at, value: sample[plot.name] })), now, shown,
                plot.name === "writes" ? failed.map((kind) => `${rate(last[kind])}/s ${kind}`).join(", ") : "");
        }
    };
    const read = poll(signal, MINUTE / 2, async () => {
        const { samples } = await call("Cluster.GetLoadHistory", { spanMs: span }, signal);
        const ahead = nodeMillis() - (state.samples.at(-1)?.at ?? Date.now());
        past = samples.map((sample) => ({ ...sample, at: sample.atMs - ahead }));
        draw();
    });
    element.replaceChildren(
        el("div.card-head.spans", el("h2.grow", "Load"), segmented("span", "Time shown", SPANS, span, (next) => { span = next; read(); })),
        el("div.plots", plots.map((plot) => plot.element)));
    listen(signal, draw);
    draw();
}
