// Decides whether a failed attempt is repeated, and what its caller is told. `items.proto` describes the statuses.

import { BinaryReader, WireType } from "@bufbuild/protobuf/wire";
import { type StatusObject, status } from "@grpc/grpc-js";

import { ConditionFailed, Gap, NotFound, Rejected, Unavailable, Unknown, type WatertableError } from "./errors.js";

/**
 * "search": a read whose time grows with the table.
 * "once": a write that counts once, however often it is sent with one idempotency key.
 */
export type Intent = "read" | "search" | "write" | "once";

const REJECTIONS = [
    status.ALREADY_EXISTS,
    status.DATA_LOSS,
    status.FAILED_PRECONDITION,
    status.INVALID_ARGUMENT,
    status.NOT_FOUND,
    status.OUT_OF_RANGE,
    status.PERMISSION_DENIED,
    status.UNAUTHENTICATED,
    status.UNIMPLEMENTED,
];
/** gRPC has no code for a call that has never left. */
const UNSENT = /^(No connection established|Name resolution failed|Channel closed before call started)/;
const KINDS: Record<string, typeof Rejected | undefined> = {
    ConditionalCheckFailedException: ConditionFailed,
    ResourceNotFoundException: NotFound,
    TrimmedDataAccessException: Gap,
};
/** A repetition of a write that has happened is not rejected for these. */
const VERDICTS = ["ConditionalCheckFailedException", "ValidationException"];

function* fields(message: Uint8Array | undefined, wanted: number): Generator<Buffer> {
    for (const reader = new BinaryReader(message ?? new Uint8Array()); reader.pos < reader.len;) {
        const [number, type] = reader.tag();
        if (number === wanted && type === WireType.LengthDelimited) yield Buffer.from(reader.bytes());
        else reader.skip(type);
    }
}

/** That of the ErrorInfo in a google.rpc.Status. */
function reasonOf({ metadata }: StatusObject): string {
    const [details] = metadata.get("grpc-status-details-bin");
    for (const detail of fields(typeof details === "string" ? undefined : details, 3)) {
        const [[type], [value]] = [fields(detail, 1), fields(detail, 2)];
        if (String(type).endsWith("google.rpc.ErrorInfo")) return [...fields(value, 1)].join("");
    }
    return "";
}

export class Failure {
    constructor(
        readonly code: status,
        readonly message: string,
        /** Empty unless a node has answered. */
        readonly reason: string,
    ) {}

    static of(end: StatusObject): Failure {
        return new Failure(end.code, end.details, reasonOf(end));
    }

    get isUnsent(): boolean {
        return this.code === status.UNAVAILABLE && !this.reason && UNSENT.test(this.message);
    }

    get isRejection(): boolean {
        return REJECTIONS.includes(this.code);
    }

    /** Whether the node is the right one, and has done nothing for now. */
    get isBusy(): boolean {
        return this.reason === "ThrottlingException" || this.reason === "TransactionConflictException";
    }

    get mayHaveHappened(): boolean {
        const isRefusal = this.reason !== "" && [status.UNAVAILABLE, status.RESOURCE_EXHAUSTED].includes(this.code);
        return !(this.isUnsent || this.isRejection || isRefusal);
    }

    isRepeated(intent: Intent): boolean {
        return !this.isRejection && !(intent === "write" && this.mayHaveHappened);
    }

    /** `isInDoubt`: whether this attempt of a write, or an earlier one, may have happened. */
    error(isInDoubt: boolean): WatertableError {
        const { message, reason } = this;
        if (isInDoubt && !VERDICTS.includes(reason))
            return new Unknown(`the write may have happened: ${message}`, reason);
        if (this.isRejection && !this.isBusy) return new (KINDS[reason] ?? Rejected)(message, reason);
        return new Unavailable(message, reason);
    }
}

export function pauseMillis(attempt: number): number {
    return Math.min(10 * 2 ** attempt, 500) * (0.5 + Math.random() / 2);
}
