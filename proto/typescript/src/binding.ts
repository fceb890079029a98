// Keeps a client with one cluster: the first that answers it.

import * as grpc from "nice-grpc";

export const HEADER = "watertable-cluster";

/** A client's cluster. It follows a recovery, and is left only when all addresses have answered for other clusters. */
export class Binding {
    #cluster: string | undefined;
    readonly #addresses: string[];
    readonly #strangers = new Set<string>();

    constructor(addresses: string[]) {
        this.#addresses = addresses;
    }

    get cluster(): string | undefined {
        return this.#cluster;
    }

    /** Whether the client has left its cluster, and has no other yet. Only a given address may then name one. */
    get hasLeft(): boolean {
        return this.#cluster === undefined && this.#strangers.size > 0;
    }

    /** Takes note of an answer. Returns whether it is of this cluster. */
    admits(address: string, named: string): boolean {
        if (this.hasLeft && !this.#addresses.includes(address)) return false;
        if (this.#cluster === undefined || `${named}.`.startsWith(`${this.#cluster}.`)) {
            this.#cluster = named;
            this.#strangers.clear();
            return true;
        }
        this.#strangers.add(address);
        if (this.#addresses.every((given) => this.#strangers.has(given))) this.#cluster = undefined;
        return false;
    }

    /** Names the cluster in the calls to one address, and reads it from their answers. */
    middleware(address: string): grpc.ClientMiddleware {
        const known = (): string | undefined => this.#cluster;
        const admits = (metadata: grpc.Metadata): boolean => {
            const named = metadata.get(HEADER);
            return named === undefined || this.admits(address, named);
        };
        return async function* (call, options) {
            const metadata = grpc.Metadata(options.metadata);
            const cluster = known();
            if (cluster !== undefined) metadata.set(HEADER, cluster);
            let isOwn = true;
            const onHeader = (header: grpc.Metadata): void => {
                isOwn = admits(header);
                options.onHeader?.(header);
            };
            const onTrailer = (trailer: grpc.Metadata): void => {
                admits(trailer); // a refusal has only trailers
                options.onTrailer?.(trailer);
            };
            const checked = <T>(answer: T): T => {
                if (isOwn) return answer;
                throw new grpc.ClientError(
                    call.method.path,
                    grpc.Status.ABORTED,
                    "the node belongs to another cluster",
                );
            };
            const bound = { ...options, metadata, onHeader, onTrailer };
            if (!call.responseStream) return checked(yield* call.next(call.request, bound));
            for await (const answer of call.next(call.request, bound)) yield checked(answer);
        };
    }
}
