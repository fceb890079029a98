// The gRPC client of Watertable is in `watertable/client`. The generated messages and definitions of all calls are in `watertable/v1/*`.

import * as grpc from "nice-grpc";

import { Binding } from "./binding.js";
import { signature, signingDate } from "./signing.js";
import { withoutTls, withTls } from "./tls.js";

const OPTIONS = {
  "grpc.keepalive_time_ms": 5000, "grpc.keepalive_timeout_ms": 5000, "grpc.max_reconnect_backoff_ms": 1000,
  "grpc.max_receive_message_length": 32 << 20,
};

/** Signs calls with AWS's Signature Version 4. */
const signer = (address: string, accessKey: string): grpc.ClientMiddleware => (call, options) => {
  const date = signingDate(new Date());
  const signed = signature(accessKey, address, call.method.path, date);
  const metadata = grpc.Metadata(options.metadata).set("x-amz-date", date).set("authorization", signed);
  return call.next(call.request, { ...options, metadata });
};

export class Cluster {
  #channel;
  #factory;

  /** A connection to the node at this address, "host:port". `accessKey` is "ID:SECRET". With `ca`, in PEM, it uses TLS. */
  constructor([address = "127.0.0.1:8000"]: string[] = [], { accessKey, ca }: { accessKey?: string; ca?: Buffer } = {}) {
    const { credentials, options } = ca ? withTls(address, ca) : withoutTls();
    this.#channel = grpc.createChannel(address, credentials, { ...OPTIONS, ...options });
    const bound = grpc.createClientFactory().use(new Binding([address]).middleware(address));
    this.#factory = accessKey ? bound.use(signer(address, accessKey)) : bound;
  }

  /** A client of any service. */
  client<Service extends grpc.CompatServiceDefinition>(service: Service): grpc.Client<Service> {
    return this.#factory.create(service, this.#channel);
  }

  close(): void {
    this.#channel.close();
  }
}
