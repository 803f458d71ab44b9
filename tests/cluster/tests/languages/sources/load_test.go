package main

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"google.golang.org/grpc/status"
	"mks/kv"
)

// TestLoad puts through the connection of docs/clients/go.md, and prints the status of each call. It ends when the file
// "calls" is removed.
func TestLoad(*testing.T) {
	store := connect(os.Getenv("NODES"), "docs/clients/retry-all.json")
	deadline := must(time.ParseDuration(os.Getenv("DEADLINE_S") + "s"))
	for worker := 0; worker < 8; worker++ {
		go func() {
			for {
				ctx, cancel := context.WithTimeout(context.Background(), deadline)
				_, err := store.Put(ctx, &kv.PutRequest{Key: notes, Options: &kv.WriteOptions{RequestId: requestID()}})
				cancel()
				fmt.Println(status.Code(err))
				time.Sleep(100 * time.Millisecond)
			}
		}()
	}
	for _, err := os.Stat("calls"); err == nil; _, err = os.Stat("calls") {
		time.Sleep(100 * time.Millisecond)
	}
}
