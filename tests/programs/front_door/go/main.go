// Calls lego's provider for Cloudflare, which Debian's build of lego leaves out. It adds the record
// for a domain, removes it again, and prints the record's name and value.
//
// Usage: go-client RESOLVER DOMAIN
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/go-acme/lego/v5/challenge/dns01"
	"github.com/go-acme/lego/v5/providers/dns/cloudflare"
)

const token, keyAuthorization = "token", "token.thumbprint"

func main() {
	resolver, domain := os.Args[1], os.Args[2]
	options := dns01.NewOptions()
	options.RecursiveNameservers = []string{resolver}
	dns01.SetDefaultClient(dns01.NewClient(options))

	provider, err := cloudflare.NewDNSProvider()
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	if err := provider.Present(ctx, domain, token, keyAuthorization); err != nil {
		log.Fatal(err)
	}
	if err := provider.CleanUp(ctx, domain, token, keyAuthorization); err != nil {
		log.Fatal(err)
	}
	record := dns01.GetChallengeInfo(ctx, domain, keyAuthorization)
	fmt.Println(dns01.UnFqdn(record.EffectiveFQDN), record.Value)
}
