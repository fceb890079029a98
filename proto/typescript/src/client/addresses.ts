// The addresses that a client knows, and the order in which it tries them.

const DISCOVERY_MILLIS = 60_000;

/** The given addresses, called seeds, and those that the cluster has named. The latter may be out of reach. */
export class Addresses {
    readonly seeds: string[];
    /** The node in use. Undefined: it has failed, and the next call chooses another. */
    current: string | undefined;
    /** All addresses, with the one that was chosen last at the end. */
    #queue: string[];
    #discoveryDue = 0;

    constructor(seeds: string[]) {
        this.seeds = [...new Set(seeds)];
        this.current = this.seeds[0];
        this.#queue = [...this.seeds.slice(1), this.seeds[0]];
    }

    get isDiscoveryDue(): boolean {
        return this.#discoveryDue <= performance.now();
    }

    /** Replaces the addresses that the cluster has named before. */
    discover(named: string[]): void {
        this.#discoveryDue = performance.now() + DISCOVERY_MILLIS;
        const kept = this.#queue.filter((address) => this.seeds.includes(address) || named.includes(address));
        const added = named.filter((address) => !kept.includes(address));
        this.#queue = [...kept.slice(0, -1), ...added, ...kept.slice(-1)];
    }

    /** Returns the address that has waited longest. */
    rotate(onlySeeds: boolean): string {
        const at = this.#queue.findIndex((address) => !onlySeeds || this.seeds.includes(address));
        const [chosen] = this.#queue.splice(at, 1);
        this.#queue.push(chosen);
        return chosen;
    }
}
