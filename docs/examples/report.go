// Takes a lock, watches a key and reads records with a generated client. See docs/operating/generated-clients.md.
package main

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"

	"example.com/shop/rivven"
)

const name = "reports/daily"

func main() {
	config := rivven.NewConfiguration()
	config.Servers = rivven.ServerConfigurations{{URL: os.Getenv("RIVVEN_URL")}}
	api := rivven.NewAPIClient(config)
	ctx := context.WithValue(context.Background(), rivven.ContextAccessToken, os.Getenv("RIVVEN_TOKEN"))

	health := must(api.MonitoringAPI.Health(ctx).Execute())
	fmt.Println("the cluster is", health.State)

	before := must(api.KeysAPI.Keys(ctx).Prefix(name).Execute())
	writeUnderLock(ctx, api)
	watch(ctx, api, before.Revision+1)

	page := must(api.RecordsAPI.ReadRecords(ctx, "orders").Partition(0).Execute())
	for _, record := range page.Records {
		fmt.Println("record", record.GetOffset(), "is", record.GetValue())
	}
}

// writeUnderLock writes the key only if this program still holds the lock. Longer work must renew the lease.
func writeUnderLock(ctx context.Context, api *rivven.APIClient) {
	lease := must(api.LocksAPI.GrantLease(ctx).TtlMs(30_000).Execute()).Lease
	held := must(api.LocksAPI.Lock(ctx, name).Lease(lease).WaitMs(10_000).Execute())
	fmt.Println("holds the lock with the fencing token", held.GetToken())

	fence := rivven.TxnCompareBody{Key: held.Key, CreateRevision: held.Token}
	put := rivven.TxnPutBody{Key: name}
	put.SetValue("done")
	write := rivven.TxnOperationBody{}
	write.SetPut(put)
	txn := rivven.TxnBody{Compare: []rivven.TxnCompareBody{fence}, Then: []rivven.TxnOperationBody{write}}
	if !must(api.KeysAPI.Txn(ctx).TxnBody(txn).Execute()).Succeeded {
		log.Fatal("the lock was lost")
	}
	must(api.LocksAPI.RevokeLease(ctx, lease).Execute())
}

// watch prints the next changes of the key. To keep watching, poll again from NextRevision.
func watch(ctx context.Context, api *rivven.APIClient, from int64) {
	polled := must(api.KeysAPI.PollChanges(ctx).Prefix(name).FromRevision(from).WaitMs(10_000).Execute())
	for _, revision := range polled.Revisions {
		for _, change := range revision.Changes {
			value, err := base64.StdEncoding.DecodeString(change.GetEntry().ValueBase64)
			if err != nil {
				log.Fatal(err)
			}
			fmt.Println(change.Key, "is", string(value))
		}
	}
}

// must returns the answer of a request, or ends the program with the node's code, message and remedy.
func must[T any](answer T, _ *http.Response, err error) T {
	var refusal *rivven.GenericOpenAPIError
	if errors.As(err, &refusal) {
		log.Fatalf("%v: %s", err, refusal.Body())
	}
	if err != nil {
		log.Fatal(err)
	}
	return answer
}
