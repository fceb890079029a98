// The settings of a connection with TLS.

import { isIP } from "node:net";
import { checkServerIdentity } from "node:tls";
import { ChannelCredentials, type ChannelOptions } from "@grpc/grpc-js";

/** The server name that is sent to an IP address. No machine has it (RFC 6761). */
const PLACEHOLDER_NAME = "address.watertable.invalid";

/** How to connect to one address. */
export interface Security {
    credentials: ChannelCredentials;
    options: ChannelOptions;
}

/** For a connection without TLS. */
export function withoutTls(): Security {
    return { credentials: ChannelCredentials.createInsecure(), options: {} };
}

/** For a connection to "host:port". `ca` has the trusted authorities, in PEM; without it, the machine's are trusted. */
export function withTls(address: string, ca: Buffer | null): Security {
    const host = address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
    if (!isIP(host)) return { credentials: ChannelCredentials.createSsl(ca), options: {} };
    // grpc-js always sends the host as the server name, but Node.js refuses to send an IP address there.
    // So the client sends a placeholder, and still checks that the certificate is that of the IP address.
    const credentials = ChannelCredentials.createSsl(ca, null, null, {
        checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate),
    });
    return { credentials, options: { "grpc.ssl_target_name_override": PLACEHOLDER_NAME } };
}
