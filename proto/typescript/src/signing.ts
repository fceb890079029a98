// Signs calls with an access key.

import { createHash, createHmac } from "node:crypto";

/** The form in which a signature names its time. */
export function signingDate(time: Date): string {
    return time.toISOString().replace(/[-:]|\.\d+/g, "");
}

/** AWS's Signature Version 4. */
export function signature(accessKey: string, address: string, path: string, date: string): string {
    const [id, secret] = accessKey.split(/:(.*)/);
    const scope = `${date.slice(0, 8)}/any/watertable/aws4_request`;
    const canonical = `POST\n${path}\n\nhost:${address}\nx-amz-date:${date}\n\nhost;x-amz-date\nUNSIGNED-PAYLOAD`;
    const last = `AWS4-HMAC-SHA256\n${date}\n${scope}\n${createHash("sha256").update(canonical).digest("hex")}`;
    let digest: Buffer = Buffer.from(`AWS4${secret}`);
    for (const text of [...scope.split("/"), last]) digest = createHmac("sha256", digest).update(text).digest();
    return `AWS4-HMAC-SHA256 Credential=${id}/${scope}, SignedHeaders=host;x-amz-date, Signature=${digest.toString("hex")}`;
}
