// What a call can throw. Each error is one of Rejected, Unavailable and Unknown.

export class WatertableError extends Error {
    /** DynamoDB's name of the error, if a node has given one. */
    readonly reason: string;

    constructor(message: string, reason = "") {
        super(message);
        this.name = new.target.name;
        this.reason = reason;
    }
}

/** The call has changed nothing, and would be rejected again as things are. */
export class Rejected extends WatertableError {}

/** The call has changed nothing. It may succeed later. */
export class Unavailable extends WatertableError {}

/** The write may have happened, or may still happen. */
export class Unknown extends WatertableError {}

/** There is no such table, index, stream or consumer. */
export class NotFound extends Rejected {}

/** The item does not meet the condition of a write. */
export class ConditionFailed extends Rejected {}

/**
 * A reader has missed changes, because they were trimmed or the stream was off. Or a recovery of the cluster may have
 * lost changes that the reader had got.
 */
export class Gap extends Rejected {}

/** A transaction has done nothing. */
export class Cancelled extends Rejected {
    /** One for each write and then each acknowledgement, such as "None". */
    readonly codes: string[];

    constructor(message: string, codes: string[]) {
        super(message, "TransactionCanceledException");
        this.codes = codes;
    }

    /** Whether its batch is acknowledged already, or is another member's now. Then go on with the next batch. */
    get isDuplicate(): boolean {
        return this.codes.includes("AcknowledgementRefused");
    }
}
