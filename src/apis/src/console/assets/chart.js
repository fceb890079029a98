// The changes of a stream over time, as bars in which one drags a range.

import { count, duration, el, moment, svg, update } from "./dom.js";
import { presentMs, runSearch } from "./find.js";

/**
 * @typedef {import("./find.js").Counts} Counts
 * @typedef {import("./find.js").Selection} Selection
 * @typedef {{fromMs: number, toMs: number}} Range Both ends are included.
 */

const BARS = 120;
const HEIGHT = 96;
const INTERVALS_MS = [1, 5, 20, 50, 100, 250, 500, 1e3, 3e3, 1e4, 3e4, 6e4, 18e4, 6e5, 9e5, 36e5, 108e5, 432e5];
/** @type {["inserts" | "modifies" | "removes", string][]} */
const KINDS = [
    ["inserts", "insert"],
    ["modifies", "modify"],
    ["removes", "remove"],
];

/** @param {Counts} bar */
const total = (bar) => bar.inserts + bar.modifies + bar.removes;

export class Chart {
    /** @type {Map<number, Counts>} */
    #bars = new Map();
    #search = { streamArn: "", selection: /** @type {Selection} */ ({ fromMs: 0 }), intervalMs: 1 };
    #completeFromMs = 0;
    #isCounted = false;
    /** @type {Range | undefined} */
    #marked;
    /** @type {number | undefined} Where the drag that is under way began. */
    #anchorMs;
    status = el("div.toolbar.progress");
    #legend = el("figcaption");
    #ends = el("div.plot-foot");
    #picture = svg("svg", {
        viewBox: `0 0 100 ${HEIGHT}`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": "Changes over time",
    });
    /** The time that is drawn. */
    view = { fromMs: 0, toMs: 1 };
    element = el("figure.chart", this.#legend, this.#picture, this.#ends, this.status);

    /** @param {(range: Range) => void} onPick */
    constructor(onPick) {
        /** @type {SVGElement} */
        const picture = this.#picture;
        picture.addEventListener("pointerdown", (event) => {
            picture.setPointerCapture(event.pointerId);
            this.#anchorMs = this.#barAt(event);
        });
        picture.addEventListener(
            "pointermove",
            (event) => this.#anchorMs === undefined || this.#draw(this.#dragged(event)),
        );
        picture.addEventListener("pointerup", (event) => this.#anchorMs === undefined || onPick(this.#dragged(event)));
        picture.addEventListener("lostpointercapture", () => {
            this.#anchorMs = undefined;
            this.#draw();
        });
    }

    /**
     * Counts the selected records. A selection without an end reaches to the present.
     * @param {string} streamArn
     * @param {Selection} selection
     * @param {AbortSignal} signal
     */
    async load(streamArn, selection, signal) {
        this.view = { fromMs: selection.fromMs, toMs: Math.max(selection.fromMs, selection.toMs ?? presentMs()) };
        const intervalMs = INTERVALS_MS.find((ms) => ms * BARS >= this.view.toMs - this.view.fromMs) ?? 864e5;
        this.#search = { streamArn, selection, intervalMs };
        [this.#bars, this.#isCounted] = [new Map(), false];
        this.#draw();
        await this.#count(selection.fromMs, this.#bars, signal);
    }

    /**
     * Counts again from a time to the present.
     * @param {number} sinceMs
     * @param {AbortSignal} signal
     */
    async extend(sinceMs, signal) {
        const { selection, intervalMs } = this.#search;
        const fromMs = sinceMs - (sinceMs % intervalMs);
        const earlier = new Map([...this.#bars].filter(([atMs]) => atMs < fromMs));
        await this.#count(Math.max(fromMs, selection.fromMs), earlier, signal);
    }

    /** Whether so much time has passed that it should be loaded again, with wider bars. */
    get isOutgrown() {
        return presentMs() - this.view.fromMs > 2 * BARS * this.#search.intervalMs;
    }

    /** @param {Range | undefined} range */
    mark(range) {
        this.#marked = range;
        this.#draw();
    }

    /**
     * @param {number} fromMs
     * @param {Map<number, Counts>} bars
     * @param {AbortSignal} signal
     */
    async #count(fromMs, bars, signal) {
        const selection = { ...this.#search.selection, fromMs };
        const isDone = await runSearch({ ...this.#search, selection }, this.status, signal, (page) => {
            for (const bar of page.counts) {
                for (const [kind] of KINDS) {
                    bar[kind] += bars.get(bar.atMs)?.[kind] ?? 0;
                }
                bars.set(bar.atMs, bar);
            }
            this.#completeFromMs = page.completeFromMs;
            this.#draw();
        });
        if (isDone) {
            [this.#bars, this.#isCounted] = [bars, true];
            this.view.toMs = selection.toMs ?? Math.max(presentMs(), ...bars.keys());
            this.#draw();
        }
    }

    /** @param {PointerEvent} event */
    #barAt({ clientX }) {
        const { left, width } = this.#picture.getBoundingClientRect();
        const { fromMs, toMs } = this.view;
        const ms = Math.round(fromMs + (toMs - fromMs) * Math.min(1, Math.max(0, (clientX - left) / width)));
        return ms - (ms % this.#search.intervalMs);
    }

    /** @param {PointerEvent} event */
    #dragged(event) {
        const ends = [this.#anchorMs ?? 0, this.#barAt(event)];
        return {
            fromMs: Math.max(this.view.fromMs, Math.min(...ends), Math.min(this.#completeFromMs, Math.max(...ends))),
            toMs: Math.min(this.view.toMs, Math.max(...ends) + this.#search.intervalMs - 1),
        };
    }

    #draw(marked = this.#marked) {
        const [{ fromMs, toMs }, { intervalMs }, bars] = [this.view, this.#search, [...this.#bars.values()]];
        const highest = Math.max(1, ...bars.map(total));
        /** @param {number} ms */
        const x = (ms) => Math.min(99.7, Math.max(0, (100 * (ms - fromMs)) / (toMs - fromMs + 1)));
        /** @type {(kind: string, from: number, to: number, y?: number, height?: number) => Element} */
        const box = (kind, from, to, y = 0, height = HEIGHT) =>
            svg(`rect.${kind}`, { x: x(from), width: Math.max(0.3, x(to) - x(from)), y, height });
        /** @param {Counts} bar */
        const stack = (bar) => {
            let y = HEIGHT;
            const parts = KINDS.filter(([kind]) => bar[kind] > 0);
            const title = `${moment(bar.atMs).textContent}: ${parts.map(([kind, name]) => `${name} ${count(bar[kind])}`).join(", ")}`;
            const boxes = parts.map(([kind, name]) => {
                const height = Math.max(2, ((HEIGHT - 6) * bar[kind]) / highest); // one change among millions still shows
                y -= height;
                return box(name, bar.atMs, bar.atMs + 0.85 * intervalMs, y, height);
            });
            return svg("g", svg("title", title), boxes);
        };
        const isPartial = this.#completeFromMs > fromMs;
        update(
            this.#picture,
            isPartial && box("unknown", fromMs, this.#completeFromMs),
            bars.map(stack),
            marked && box("picked", marked.fromMs, marked.toMs + 1),
        );
        const sums = KINDS.map(([kind, name]) =>
            el("span", el("i", { class: name }), `${name} ${count(bars.reduce((sum, bar) => sum + bar[kind], 0))}`),
        );
        const scale = bars.length > 0 && `Up to ${count(highest)} in ${duration(intervalMs)}. Drag to select a range.`;
        update(
            this.#legend,
            sums,
            !this.#isCounted && el("span.muted", "so far"),
            el("span.grow"),
            el("span.muted", scale),
        );
        const missing = isPartial && el("span", "Changes before ", moment(this.#completeFromMs), " may be missing");
        update(this.#ends, moment(fromMs), missing, moment(toMs));
    }
}
