// The frame around the pages: which one is open, the keys, the theme, and the banner that says that the
// node does not answer. A page gets `{root, signal, query, parts}`; the signal tells it that it was left.

import { hasLoss, isFailing, listen, state, useKey, watchCluster, watchConsumers, watchTriggers } from "./cluster.js";
import { badge, button, clockText, el, link, problem, setQuery, tell, tellError, update } from "./dom.js";
import { overviewPage } from "./overview.js";

/** The pages, each read when it is first opened, as dialogs and signing are: the first page is there sooner. */
const PAGES = [
    { path: "", title: "Overview", key: "o", all: async () => overviewPage },
    {
        path: "tables", title: "Tables", key: "t",
        all: async () => (await import("./tables.js")).tablesPage, one: async () => (await import("./table.js")).tablePage,
    },
    {
        path: "streams", title: "Streams", key: "s",
        all: async () => (await import("./streams.js")).streamsPage,
        one: async () => {
            const [{ streamPage }, { createExplorer }] = await Promise.all([import("./stream.js"), import("./explorer.js")]);
            return (page) => streamPage(page, createExplorer);
        },
    },
    {
        path: "triggers", title: "Triggers", key: "r",
        all: async () => (await import("./triggers.js")).triggersPage,
        one: async () => (await import("./trigger.js")).triggerPage,
    },
    { path: "consumers", title: "Consumers", key: "c", all: async () => (await import("./consumers.js")).consumersPage },
    { path: "backups", title: "Backups", key: "b", all: async () => (await import("./backups.js")).backupsPage },
    { path: "plan", title: "Plan", key: "p", all: async () => (await import("./plan.js")).planPage },
    { path: "audit", title: "Audit", key: "a", all: async () => (await import("./audit.js")).auditPage },
];
/** The overview lists the nodes. */
const NODES = { path: "nodes", title: "Nodes", all: PAGES[0].all, one: async () => (await import("./node.js")).nodePage };
const THEME_STORE = "watertable.theme";
const THEMES = ["auto", "light", "dark"];
const KEYS = [
    ["Ctrl K", "go to a table, an item or an action"],
    ["/", "filter what the page shows"], ["n", "create something new on this page"], ["?", "show these keys"],
    ["Escape", "close a dialog"], ...PAGES.map(({ key, title }) => [`g ${key}`, `go to ${title}`]),
];

let left = new AbortController();
let refreshTriggers = () => {};

/** Takes `#/tables/airports?new` apart. */
function placeOf(hash) {
    const [path, query = ""] = hash.replace(/^#\/?/, "").split("?");
    const [first, ...rest] = path.split("/");
    return { first, parts: rest.filter(Boolean).map(decodeURIComponent), query: new URLSearchParams(query) };
}

/** The names of the pages; that of the triggers is marked while one fails. */
function drawPages() {
    const { first } = placeOf(location.hash);
    const failing = state.triggers.filter(isFailing).length;
    update(document.getElementById("pages"), PAGES.map(({ path, title }) =>
        link(`#/${path}`, [title, path === "triggers" && failing > 0 && badge(`${failing} failing`, "bad")],
            { "aria-current": path === first ? "page" : null })));
}

function open() {
    left.abort();
    left = new AbortController();
    document.querySelectorAll("dialog").forEach((dialog) => dialog.close()); // they belong to the page that is left
    const { first, parts, query } = placeOf(location.hash);
    const found = [...PAGES, NODES].find(({ path }) => path === first);
    const root = el("div.page");
    document.getElementById("page").replaceChildren(root);
    drawPages();
    const load = state.signIn ? loadSignIn : parts.length > 0 ? found?.one : found?.all;
    document.title = [parts[0]?.split(":table/").at(-1), found?.title, "Watertable"].filter(Boolean).join(" · ");
    if (!load) {
        root.append(problem(new Error(`There is no page ${location.hash}`)));
        return;
    }
    if (query.has("new") && !state.signIn) {
        setQuery(""); // it opens a dialog, which a reload must not do again
    }
    const { signal } = left;
    scrollTo(0, 0);
    load().then((page) => signal.aborted || page({ root, signal, query, parts }), (error) => root.append(problem(error)));
}

// ---- keys

let isGoing = false;

async function showKeys() {
    const { openDialog } = await import("./dialog.js");
    openDialog("Keys", el("div.body", el("dl.keys",
        KEYS.map(([keys, text]) => el("div", el("dt", keys.split(" ").map((key) => el("kbd", key))), el("dd", text))))));
}

const isTyping = (element) => /^(input|textarea|select)$/i.test(element.nodeName) && element.type !== "radio";

const search = async () => (await import("./palette.js")).openPalette(PAGES);

function onKey(event) {
    if ((event.ctrlKey || event.metaKey) && event.key === "k" && !state.signIn && !document.querySelector("dialog[open]")) {
        event.preventDefault();
        search().catch(tellError);
    }
    const isElsewhere = isTyping(event.target) || document.querySelector("dialog[open]");
    if (event.ctrlKey || event.metaKey || event.altKey || isElsewhere) {
        return;
    }
    const wasGoing = isGoing;
    isGoing = false;
    const page = wasGoing && PAGES.find(({ key }) => key === event.key);
    if (page) {
        location.hash = `#/${page.path}`;
    } else if (event.key === "g") {
        isGoing = true;
    } else if (event.key === "?") {
        showKeys().catch(tellError);
    } else if (event.key === "/") {
        document.querySelector("[data-filter]")?.focus();
    } else if (event.key === "n") {
        document.querySelector("[data-new]")?.click();
    } else {
        return;
    }
    event.preventDefault();
}

// ---- who is signed in

function signIn(key) {
    useKey(key);
    refresh();
    refreshTriggers();
}

async function loadSignIn() {
    const { signInPage } = await import("./signin.js");
    return ({ root }) => signInPage({ root, onKey: signIn });
}

function signOut() {
    state.stopExample?.();
    useKey(null);
    open();
}

// ---- theme

function applyTheme(theme) {
    document.documentElement.dataset.theme = theme;
}

function nextTheme() {
    const theme = THEMES[(THEMES.indexOf(localStorage.getItem(THEME_STORE) ?? "auto") + 1) % THEMES.length];
    localStorage.setItem(THEME_STORE, theme);
    applyTheme(theme);
    tell(theme === "auto" ? "Light or dark as the system" : `Always ${theme}`);
}

// ---- what is said above all pages

/** A dot for the health of the cluster. */
function healthDot() {
    const has = (wanted) => state.cluster.health.findings.some(({ severity }) => severity === wanted);
    const isTroubled = state.triggers.some((trigger) => isFailing(trigger) || trigger.hasFailures)
        || [...state.triggers, ...state.consumers].some(hasLoss);
    const kind = state.lost || has("CRITICAL") ? "bad" : has("WARNING") || isTroubled ? "warn" : "ok";
    const alive = state.cluster.nodes.filter((node) => node.alive).length;
    const title = { ok: "All nodes are well", warn: "The cluster needs attention", bad: "The cluster has a problem" }[kind];
    return link("#/", state.lost ? "offline" : `${alive}/${state.cluster.nodes.length} up`, { class: `status ${kind}`, title });
}

function drawFrame() {
    if (document.body.classList.contains("signed-out") !== Boolean(state.signIn)) {
        document.body.classList.toggle("signed-out");
        open();
    }
    drawPages();
    const banner = document.getElementById("banner");
    if (state.lost) {
        update(banner, el("div.notice.bad", { "data-key": "lost" },
            `The node has not answered since ${clockText(state.lost.since)}: ${state.lost.message}. `
            + "The data shown may be outdated. The console keeps trying to reconnect."));
    } else if (state.stopExample) {
        update(banner, el("p.hint", { "data-key": "example" }, "This tab keeps changing the example orders. Open one to see its history. ",
            button("Stop", () => state.stopExample(), "link")));
    } else {
        update(banner);
    }
    update(document.getElementById("tools"),
        state.cluster && healthDot(),
        button(["Search", el("kbd.wide-only", "Ctrl K")], search, "small finder", { "data-key": "search" }),
        state.key && button("Sign out", signOut, "quiet small", { "data-key": "out", "aria-label": `Sign out ${state.key.id}` }),
        button("Theme", nextTheme, "quiet small wide-only", { title: "Light, dark, or as the system", "data-key": "theme" }),
        button("?", showKeys, "quiet small wide-only", { "aria-label": "Keys", "data-key": "keys" }));
}

applyTheme(localStorage.getItem(THEME_STORE) ?? "auto");
const refresh = watchCluster(new AbortController().signal);
listen(new AbortController().signal, drawFrame);
drawFrame();
addEventListener("hashchange", open);
addEventListener("pagehide", () => state.key && signOut()); // the Back button may bring the page back as it was
addEventListener("keydown", onKey);
open();
// While the first page is looked at, the rest is read, so that it is there even if the node is not.
const rest = [...PAGES.flatMap(({ all, one }) => [all, one]), NODES.one, () => import("./sign.js"), () => import("./palette.js")];
const readRest = () => {
    rest.forEach((load) => load?.().catch(() => {}));
    refreshTriggers = watchTriggers(new AbortController().signal);
    watchConsumers(new AbortController().signal);
};
addEventListener("load", () => (globalThis.requestIdleCallback ?? setTimeout)(readRest));
