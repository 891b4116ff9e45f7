package main

import (
	"context"
	"encoding/json"
	"iter"
	"net/http"

	consul "github.com/hashicorp/consul/api"

	"tribune.example/api"
	"tribune.example/feed"
)

// The constant is untyped, so it fits any string type.
const _ api.ServiceKind = api.BalancedMeta

// The functions and methods that the clients define themselves.
var (
	_ func() *api.Config                     = api.DefaultConfig
	_ func(*api.Config) (*api.Client, error) = api.NewClient
	_ func(*api.Client) *api.Agent           = (*api.Client).Agent
	_ func(*api.Agent, any) error            = (*api.Agent).ServiceRegister

	_ func(*feed.Refusal) string                                       = (*feed.Refusal).Error
	_ func(*feed.Reader, context.Context) iter.Seq2[feed.Event, error] = (*feed.Reader).Events
)

// A conversion needs the same fields in the same order, as a literal without keys does.
var (
	_ = api.Client(struct{ *consul.Client }{})
	_ = api.Agent(struct{ *consul.Agent }{})
	_ = api.LoadBalancedService(struct {
		Name string
		Tags []string
		Port int
	}{})
	_ = feed.Reader(struct {
		Topics                               []string
		Filter, Values, From, Address, Token string
		Client                               *http.Client
	}{})
	_ = feed.Event(struct {
		Type                string
		Index               uint64
		Node, Name, Service string
		Deleted, More       bool
		Hash                string
		Before, After       json.RawMessage
		Reason              string
		LastContact         uint64
		KnownLeader         bool
	}{})
	_ = feed.Refusal(struct {
		Status  int
		Message string
	}{})
)
