module watertable

go 1.19

// The oldest versions that the client is tested with.
require (
	github.com/golang/protobuf v1.5.2
	google.golang.org/grpc v1.33.3
	google.golang.org/protobuf v1.28.1
)
