package client

// This file finds the partition of a key. docs/grpc-clients.md describes the hash.

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"strconv"
	"strings"

	v1 "watertable/v1"
)

const exponentMin = -130

func ordered(text string) []byte {
	mantissa, power, _ := strings.Cut(strings.ToLower(strings.TrimLeft(text, "+-")), "e")
	integer, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimLeft(integer+fraction, "0")
	exponent, _ := strconv.Atoi(power) // 0 without one
	encoded := []byte{2, byte(len(digits) - len(fraction) - 1 + exponent - exponentMin)}
	if digits = strings.TrimRight(digits, "0"); digits == "" {
		return []byte{1}
	}
	for padded := digits + "0"; len(padded) >= 2; padded = padded[2:] {
		encoded = append(encoded, 2*(10*(padded[0]-'0')+padded[1]-'0')+1)
	}
	encoded[len(encoded)-1]--
	if strings.HasPrefix(text, "-") {
		for at := range encoded {
			encoded[at] ^= 0xff
		}
		encoded[0] = 0
	}
	return encoded
}

// leaderOf returns "" if it is not known.
func leaderOf(table *v1.TableDescription, item *v1.Item) string {
	partitions := table.GetPartitions()
	if len(partitions) == 1 {
		return partitions[0].LeaderAddress
	}
	key := item.GetAttributes()[table.GetKeySchema().GetPartitionKey().GetName()]
	encoded := append(bytes.ReplaceAll(append([]byte(key.GetS()), key.GetB()...), []byte{0}, []byte{0, 0xff}), 0, 1)
	if key.GetN() != "" {
		encoded = ordered(key.GetN())
	}
	if len(encoded) > len(secret) {
		return ""
	}
	hash := xxh3(encoded)
	for _, partition := range partitions {
		if partition.FirstHash <= hash && hash <= partition.LastHash {
			return partition.LeaderAddress
		}
	}
	return ""
}

// The beginning of XXH3's default secret.
var secret = []byte("\xb8\xfe\x6c\x39\x23\xa4\x4b\xbe\x7c\x01\x81\x2c\xf7\x21\xad\x1c\xde\xd4\x6d\xe9\x83\x90\x97\xdb\x72\x40\xa4\xa4\xb7\xb3\x67\x1f" +
	"\xcb\x79\xe6\x4e\xcc\xc0\xe5\x78\x82\x5a\xd0\x7d\xcc\xff\x72\x21\xb8\x08\x46\x74\xf7\x43\x24\x8e\xe0\x35\x90\xe6\x81\x3a\x26\x4c" +
	"\x3c\x28\x52\xbb\x91\xc3\x00\xcb\x88\xd0\x65\x8b\x1b\x53\x2e\xa3\x71\x64\x48\x97\xa2\x0d\xf9\x4e\x38\x19\xef\x46\xa9\xde\xac\xd8" +
	"\xa8\xfa\x76\x3f\xe3\x9c\x34\x3f\xf9\xdc\xbb\xc7\xc7\x0b\x4f\x1d\x8a\x51\xe0\x4b\xcd\xb4\x59\x31\xc8\x9f\x7e\xc9\xd9\x78\x73\x64")

// xxh3 hashes 1 to 128 bytes. That spares the module a dependency; a longer key only costs a hop between nodes.
// Source: xxHash specification, "XXH3 Algorithm Description".
func xxh3(input []byte) uint64 {
	u32 := func(of []byte, at int) uint64 { return uint64(binary.LittleEndian.Uint32(of[at:])) }
	u64 := func(of []byte, at int) uint64 { return binary.LittleEndian.Uint64(of[at:]) }
	fold := func(a, b uint64) uint64 { high, low := bits.Mul64(a, b); return high ^ low }
	size, length := len(input), uint64(len(input))
	var hash uint64
	switch {
	case size <= 3:
		hash = uint64(input[size-1]) | length<<8 | uint64(input[0])<<16 | uint64(input[size/2])<<24
		hash ^= u32(secret, 0) ^ u32(secret, 4)
		hash = (hash ^ hash>>33) * 0xc2b2ae3d27d4eb4f
		hash = (hash ^ hash>>29) * 0x165667b19e3779f9
		return hash ^ hash>>32
	case size <= 8:
		hash = (u32(input, size-4) | u32(input, 0)<<32) ^ u64(secret, 8) ^ u64(secret, 16)
		hash = (hash ^ bits.RotateLeft64(hash, 49) ^ bits.RotateLeft64(hash, 24)) * 0x9fb21c651e98df25
		hash = (hash ^ (hash>>35 + length)) * 0x9fb21c651e98df25
		return hash ^ hash>>28
	case size <= 16:
		low, high := u64(input, 0)^u64(secret, 24)^u64(secret, 32), u64(input, size-8)^u64(secret, 40)^u64(secret, 48)
		hash = length + bits.ReverseBytes64(low) + high + fold(low, high)
	default:
		mix := func(at, key int) uint64 {
			return fold(u64(input, at)^u64(secret, key), u64(input, at+8)^u64(secret, key+8))
		}
		hash = length * 0x9e3779b185ebca87
		for round := 0; 32*round < size; round++ {
			hash += mix(16*round, 32*round) + mix(size-16*round-16, 32*round+16)
		}
	}
	hash = (hash ^ hash>>37) * 0x165667919e3779f9
	return hash ^ hash>>32
}
