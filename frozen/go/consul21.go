//go:build consul21

// These names need a newer official client: go vet -modfile consul21.mod -tags consul21 .

package main

import (
	consul "github.com/hashicorp/consul/api"

	"tribune.example/api"
)

// Each type is identical to that of the official client, so it has its fields and methods.
var (
	_ = (*api.APIGatewayExtAuthz)(nil) == (*consul.APIGatewayExtAuthz)(nil)
	_ = (*api.APIGatewayListenerProtocol)(nil) == (*consul.APIGatewayListenerProtocol)(nil)
	_ = (*api.AgentAIAgent)(nil) == (*consul.AgentAIAgent)(nil)
	_ = (*api.AgentAIAgentInference)(nil) == (*consul.AgentAIAgentInference)(nil)
	_ = (*api.AgentAIAgentInterceptor)(nil) == (*consul.AgentAIAgentInterceptor)(nil)
	_ = (*api.AgentAIAgentMCP)(nil) == (*consul.AgentAIAgentMCP)(nil)
	_ = (*api.AgentAIAgentMCPHITL)(nil) == (*consul.AgentAIAgentMCPHITL)(nil)
	_ = (*api.AgentAIAgentRateLimits)(nil) == (*consul.AgentAIAgentRateLimits)(nil)
	_ = (*api.AgentAIInferenceModel)(nil) == (*consul.AgentAIInferenceModel)(nil)
	_ = (*api.AgentAIMCPServer)(nil) == (*consul.AgentAIMCPServer)(nil)
	_ = (*api.AgentAIModelDefaults)(nil) == (*consul.AgentAIModelDefaults)(nil)
	_ = (*api.AgentAISecret)(nil) == (*consul.AgentAISecret)(nil)
	_ = (*api.AgentServiceAI)(nil) == (*consul.AgentServiceAI)(nil)
	_ = (*api.ExtProcFilter)(nil) == (*consul.ExtProcFilter)(nil)
	_ = (*api.ExtProcMetadataKV)(nil) == (*consul.ExtProcMetadataKV)(nil)
	_ = (*api.ExtProcOverrides)(nil) == (*consul.ExtProcOverrides)(nil)
	_ = (*api.ExtProcProcessing)(nil) == (*consul.ExtProcProcessing)(nil)
	_ = (*api.ExtProcProcessingDirection)(nil) == (*consul.ExtProcProcessingDirection)(nil)
	_ = (*api.FeatureGate)(nil) == (*consul.FeatureGate)(nil)
	_ = (*api.FeatureGateSetRequest)(nil) == (*consul.FeatureGateSetRequest)(nil)
	_ = (*api.FeatureGateSetResponse)(nil) == (*consul.FeatureGateSetResponse)(nil)
	_ = (*api.GatewayCredentialInjection)(nil) == (*consul.GatewayCredentialInjection)(nil)
	_ = (*api.GatewayServiceCredential)(nil) == (*consul.GatewayServiceCredential)(nil)
	_ = (*api.GlobalRateLimitConfig)(nil) == (*consul.GlobalRateLimitConfig)(nil)
	_ = (*api.GlobalRateLimitConfigEntry)(nil) == (*consul.GlobalRateLimitConfigEntry)(nil)
	_ = (*api.HTTPRouteExtAuthzFilter)(nil) == (*consul.HTTPRouteExtAuthzFilter)(nil)
	_ = (*api.ImportedService)(nil) == (*consul.ImportedService)(nil)
	_ = (*api.InferenceGatewayConfigEntry)(nil) == (*consul.InferenceGatewayConfigEntry)(nil)
	_ = (*api.InferenceGatewayFailover)(nil) == (*consul.InferenceGatewayFailover)(nil)
	_ = (*api.InferenceGatewayMetrics)(nil) == (*consul.InferenceGatewayMetrics)(nil)
	_ = (*api.InferenceGatewayMetricsPrometheus)(nil) ==
		(*consul.InferenceGatewayMetricsPrometheus)(nil)
	_ = (*api.InferenceGatewayOTLPExport)(nil) == (*consul.InferenceGatewayOTLPExport)(nil)
	_ = (*api.InferenceGatewayObservability)(nil) == (*consul.InferenceGatewayObservability)(nil)
	_ = (*api.InferenceGatewayPII)(nil) == (*consul.InferenceGatewayPII)(nil)
	_ = (*api.InferenceGatewayPIIAction)(nil) == (*consul.InferenceGatewayPIIAction)(nil)
	_ = (*api.InferenceGatewayPIIDetector)(nil) == (*consul.InferenceGatewayPIIDetector)(nil)
	_ = (*api.InferenceGatewayPIIMask)(nil) == (*consul.InferenceGatewayPIIMask)(nil)
	_ = (*api.InferenceGatewayPIIScope)(nil) == (*consul.InferenceGatewayPIIScope)(nil)
	_ = (*api.InferenceGatewayProcessor)(nil) == (*consul.InferenceGatewayProcessor)(nil)
	_ = (*api.InferenceGatewayTracing)(nil) == (*consul.InferenceGatewayTracing)(nil)
)

// Each constant stays a constant, of a type that compares with that of the official client.
const (
	_ = api.RateLimit == consul.RateLimit
	_ = api.InferenceGateway == consul.InferenceGateway
	_ = api.BuiltinExtProcExtension == consul.BuiltinExtProcExtension
	_ = api.APIGatewayListenerProtocolHTTP == consul.APIGatewayListenerProtocolHTTP
	_ = api.APIGatewayListenerProtocolHTTP2 == consul.APIGatewayListenerProtocolHTTP2
	_ = api.APIGatewayListenerProtocolGRPC == consul.APIGatewayListenerProtocolGRPC
	_ = api.APIGatewayListenerProtocolTCP == consul.APIGatewayListenerProtocolTCP
	_ = api.InferenceGatewayPIIActionPlaceholder == consul.InferenceGatewayPIIActionPlaceholder
	_ = api.InferenceGatewayPIIActionMask == consul.InferenceGatewayPIIActionMask
	_ = api.InferenceGatewayPIIActionBlock == consul.InferenceGatewayPIIActionBlock
	_ = api.InferenceGatewayPIIActionOff == consul.InferenceGatewayPIIActionOff
	_ = api.InferenceGatewayPIIScopeRequest == consul.InferenceGatewayPIIScopeRequest
	_ = api.InferenceGatewayPIIScopeResponse == consul.InferenceGatewayPIIScopeResponse
	_ = api.InferenceGatewayPIIScopeBoth == consul.InferenceGatewayPIIScopeBoth
	_ = api.ServiceKindInferenceGateway == consul.ServiceKindInferenceGateway
)
