/** As a function of Lambda. */
// biome-ignore lint/suspicious/noExplicitAny: the user's handler may have the types of @types/aws-lambda
export type Handler = (event: any, context: any) => unknown;

export interface Options {
    /** The path of a template of CloudFormation or SAM. */
    template?: string;
    parameters?: Record<string, string>;
    /** Its pipes and properties to do without, as for `watertable apply --skip`. */
    skip?: string[];
}

type Hook = (step: () => Promise<void>) => unknown;

/** Those of Jest, Vitest or `node:test`. */
export interface Hooks {
    beforeAll?: Hook;
    before?: Hook;
    afterEach: Hook;
    afterAll?: Hook;
    after?: Hook;
}

/** A node of Watertable for tests: in memory, on a free port, and gone when its parent is. */
export class Node {
    constructor(options?: Options);
    /** By default it takes any free port. */
    start(options?: { port?: number }): Promise<this>;
    /** Its URL, for AWS's SDKs and for Watertable's clients. */
    readonly endpoint: string;
    /** The configuration of a client of AWS's SDK. */
    readonly config: {
        endpoint: string;
        region: string;
        credentials: { accessKeyId: string; secretAccessKey: string };
    };
    /** Stands in for a function of the template. Until then, its triggers do nothing. */
    function(name: string, handler: Handler): void;
    /** Runs the template's handlers as `watertable run` does, with real retries, except those that have a stand-in. */
    runHandlers(): Promise<void>;
    /** Has the handler called with the table's changes from now on. The table needs a stream. */
    trigger(table: string, handler: Handler): Promise<void>;
    /** Waits until all triggers have delivered all changes, also those that functions make. Batching windows end at once. Throws what one has thrown. */
    waitIdle(timeoutMillis?: number): Promise<void>;
    /** Deletes all tables, triggers and functions, and applies the template again. */
    reset(): Promise<void>;
    stop(): Promise<void>;
}

/** Sets the variables that lead AWS's SDKs to the node of `useNode`, before that starts. `watertable-server/setup.js` calls it. */
export function announce(): void;

/**
 * A node for the tests of this file, each of which finds nothing but what the template has. By default, the hooks are global.
 * It sets the variables that lead AWS's SDKs to the node.
 */
export function useNode(options?: Options, hooks?: Hooks): Node;

/** The path of the program that this package has brought. */
export const program: string;
