// Package link connects to one node: it signs calls, and keeps them with one cluster.
package link

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
)

// signer signs calls with AWS's Signature Version 4.
type signer struct{ address, id, secret string }

func (signer) RequireTransportSecurity() bool { return false }

func (s signer) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	call, _ := credentials.RequestInfoFromContext(ctx)
	date := time.Now().UTC().Format("20060102T150405Z")
	scope := date[:8] + "/any/watertable/aws4_request"
	canonical := fmt.Sprintf("POST\n%s\n\nhost:%s\nx-amz-date:%s\n\nhost;x-amz-date\nUNSIGNED-PAYLOAD", call.Method, s.address, date)
	last := fmt.Sprintf("AWS4-HMAC-SHA256\n%s\n%s\n%x", date, scope, sha256.Sum256([]byte(canonical)))
	digest := []byte("AWS4" + s.secret)
	for _, text := range append(strings.Split(scope, "/"), last) {
		mac := hmac.New(sha256.New, digest)
		mac.Write([]byte(text))
		digest = mac.Sum(nil)
	}
	signed := fmt.Sprintf("AWS4-HMAC-SHA256 Credential=%s/%s, SignedHeaders=host;x-amz-date, Signature=%x", s.id, scope, digest)
	return map[string]string{"x-amz-date": date, "authorization": signed}, nil
}

// Dial prepares a connection. accessKey is "ID:SECRET", or empty. Without a configuration, it has no TLS.
func Dial(address, accessKey string, secure *tls.Config, bound *Binding) (*grpc.ClientConn, error) {
	transport := grpc.WithInsecure()
	if secure != nil {
		transport = grpc.WithTransportCredentials(credentials.NewTLS(secure))
	}
	pauses := backoff.DefaultConfig
	pauses.MaxDelay = time.Second
	how := []grpc.DialOption{
		transport, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(32 << 20)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: pauses, MinConnectTimeout: 5 * time.Second}),
		// A frozen node is left within 13 seconds. gRPC allows no shorter Time.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
	}
	if id, secret, _ := strings.Cut(accessKey, ":"); id != "" {
		how = append(how, grpc.WithPerRPCCredentials(signer{address, id, secret}))
	}
	return grpc.Dial(address, append(how, bound.options(address)...)...)
}
