package main

import (
	consul "github.com/hashicorp/consul/api"

	"tribune.example/api"
)

// Each constant stays a constant, of a type that compares with that of the official client.
const (
	_ = api.ACLClientType == consul.ACLClientType
	_ = api.ACLManagementType == consul.ACLManagementType
	_ = api.ACLTemplatedPolicyServiceName == consul.ACLTemplatedPolicyServiceName
	_ = api.ACLTemplatedPolicyNodeName == consul.ACLTemplatedPolicyNodeName
	_ = api.ACLTemplatedPolicyDNSName == consul.ACLTemplatedPolicyDNSName
	_ = api.ACLTemplatedPolicyNomadServerName == consul.ACLTemplatedPolicyNomadServerName
	_ = api.ACLTemplatedPolicyAPIGatewayName == consul.ACLTemplatedPolicyAPIGatewayName
	_ = api.ACLTemplatedPolicyNomadClientName == consul.ACLTemplatedPolicyNomadClientName
	_ = api.MemberTagKeyACLMode == consul.MemberTagKeyACLMode
	_ = api.MemberTagKeyRole == consul.MemberTagKeyRole
	_ = api.MemberTagValueRoleServer == consul.MemberTagValueRoleServer
	_ = api.MemberTagValueRoleClient == consul.MemberTagValueRoleClient
	_ = api.MemberTagKeyDatacenter == consul.MemberTagKeyDatacenter
	_ = api.MemberTagKeySegment == consul.MemberTagKeySegment
	_ = api.MemberTagKeyPartition == consul.MemberTagKeyPartition
	_ = api.MemberTagKeyBootstrap == consul.MemberTagKeyBootstrap
	_ = api.MemberTagValueBootstrap == consul.MemberTagValueBootstrap
	_ = api.MemberTagKeyBootstrapExpect == consul.MemberTagKeyBootstrapExpect
	_ = api.MemberTagKeyUseTLS == consul.MemberTagKeyUseTLS
	_ = api.MemberTagValueUseTLS == consul.MemberTagValueUseTLS
	_ = api.MemberTagKeyReadReplica == consul.MemberTagKeyReadReplica
	_ = api.MemberTagValueReadReplica == consul.MemberTagValueReadReplica
	_ = api.HTTPAddrEnvName == consul.HTTPAddrEnvName
	_ = api.HTTPTokenEnvName == consul.HTTPTokenEnvName
	_ = api.HTTPTokenFileEnvName == consul.HTTPTokenFileEnvName
	_ = api.HTTPAuthEnvName == consul.HTTPAuthEnvName
	_ = api.HTTPSSLEnvName == consul.HTTPSSLEnvName
	_ = api.HTTPCAFile == consul.HTTPCAFile
	_ = api.HTTPCAPath == consul.HTTPCAPath
	_ = api.HTTPClientCert == consul.HTTPClientCert
	_ = api.HTTPClientKey == consul.HTTPClientKey
	_ = api.HTTPTLSServerName == consul.HTTPTLSServerName
	_ = api.HTTPSSLVerifyEnvName == consul.HTTPSSLVerifyEnvName
	_ = api.GRPCAddrEnvName == consul.GRPCAddrEnvName
	_ = api.GRPCCAFileEnvName == consul.GRPCCAFileEnvName
	_ = api.GRPCCAPathEnvName == consul.GRPCCAPathEnvName
	_ = api.HTTPNamespaceEnvName == consul.HTTPNamespaceEnvName
	_ = api.HTTPPartitionEnvName == consul.HTTPPartitionEnvName
	_ = api.QueryBackendStreaming == consul.QueryBackendStreaming
	_ = api.QueryBackendBlockingQuery == consul.QueryBackendBlockingQuery
	_ = api.ServiceDefaults == consul.ServiceDefaults
	_ = api.ProxyDefaults == consul.ProxyDefaults
	_ = api.ServiceRouter == consul.ServiceRouter
	_ = api.ServiceSplitter == consul.ServiceSplitter
	_ = api.ServiceResolver == consul.ServiceResolver
	_ = api.IngressGateway == consul.IngressGateway
	_ = api.TerminatingGateway == consul.TerminatingGateway
	_ = api.ServiceIntentions == consul.ServiceIntentions
	_ = api.MeshConfig == consul.MeshConfig
	_ = api.ExportedServices == consul.ExportedServices
	_ = api.SamenessGroup == consul.SamenessGroup
	_ = api.RateLimitIPConfig == consul.RateLimitIPConfig
	_ = api.ProxyConfigGlobal == consul.ProxyConfigGlobal
	_ = api.MeshConfigMesh == consul.MeshConfigMesh
	_ = api.APIGateway == consul.APIGateway
	_ = api.TCPRoute == consul.TCPRoute
	_ = api.FileSystemCertificate == consul.FileSystemCertificate
	_ = api.InlineCertificate == consul.InlineCertificate
	_ = api.HTTPRoute == consul.HTTPRoute
	_ = api.JWTProvider == consul.JWTProvider
	_ = api.BuiltinAWSLambdaExtension == consul.BuiltinAWSLambdaExtension
	_ = api.BuiltinExtAuthzExtension == consul.BuiltinExtAuthzExtension
	_ = api.BuiltinLuaExtension == consul.BuiltinLuaExtension
	_ = api.BuiltinOTELAccessLoggingExtension == consul.BuiltinOTELAccessLoggingExtension
	_ = api.BuiltinPropertyOverrideExtension == consul.BuiltinPropertyOverrideExtension
	_ = api.BuiltinWasmExtension == consul.BuiltinWasmExtension
	_ = api.BuiltinValidateExtension == consul.BuiltinValidateExtension
	_ = api.GatewayConditionAccepted == consul.GatewayConditionAccepted
	_ = api.GatewayReasonAccepted == consul.GatewayReasonAccepted
	_ = api.GatewayReasonInvalidCertificates == consul.GatewayReasonInvalidCertificates
	_ = api.GatewayReasonInvalidJWTProviders == consul.GatewayReasonInvalidJWTProviders
	_ = api.GatewayConditionConflicted == consul.GatewayConditionConflicted
	_ = api.GatewayReasonNoConflict == consul.GatewayReasonNoConflict
	_ = api.GatewayReasonRouteConflict == consul.GatewayReasonRouteConflict
	_ = api.GatewayConditionResolvedRefs == consul.GatewayConditionResolvedRefs
	_ = api.GatewayReasonResolvedRefs == consul.GatewayReasonResolvedRefs
	_ = api.GatewayListenerReasonInvalidCertificateRef ==
		consul.GatewayListenerReasonInvalidCertificateRef
	_ = api.GatewayListenerReasonInvalidJWTProviderRef ==
		consul.GatewayListenerReasonInvalidJWTProviderRef
	_ = api.RouteConditionAccepted == consul.RouteConditionAccepted
	_ = api.RouteReasonAccepted == consul.RouteReasonAccepted
	_ = api.RouteReasonInvalidDiscoveryChain == consul.RouteReasonInvalidDiscoveryChain
	_ = api.RouteReasonNoUpstreamServicesTargeted == consul.RouteReasonNoUpstreamServicesTargeted
	_ = api.RouteConditionBound == consul.RouteConditionBound
	_ = api.RouteReasonBound == consul.RouteReasonBound
	_ = api.RouteReasonFailedToBind == consul.RouteReasonFailedToBind
	_ = api.RouteReasonGatewayNotFound == consul.RouteReasonGatewayNotFound
	_ = api.RouteReasonJWTProvidersNotFound == consul.RouteReasonJWTProvidersNotFound
	_ = api.DiscoveryGraphNodeTypeRouter == consul.DiscoveryGraphNodeTypeRouter
	_ = api.DiscoveryGraphNodeTypeSplitter == consul.DiscoveryGraphNodeTypeSplitter
	_ = api.DiscoveryGraphNodeTypeResolver == consul.DiscoveryGraphNodeTypeResolver
	_ = api.HealthAny == consul.HealthAny
	_ = api.HealthPassing == consul.HealthPassing
	_ = api.HealthWarning == consul.HealthWarning
	_ = api.HealthCritical == consul.HealthCritical
	_ = api.HealthMaint == consul.HealthMaint
	_ = api.NodeMaint == consul.NodeMaint
	_ = api.ServiceMaintPrefix == consul.ServiceMaintPrefix
	_ = api.DefaultLockSessionName == consul.DefaultLockSessionName
	_ = api.DefaultLockSessionTTL == consul.DefaultLockSessionTTL
	_ = api.DefaultLockWaitTime == consul.DefaultLockWaitTime
	_ = api.DefaultLockRetryTime == consul.DefaultLockRetryTime
	_ = api.DefaultMonitorRetryTime == consul.DefaultMonitorRetryTime
	_ = api.LockFlagValue == consul.LockFlagValue
	_ = api.DefaultSemaphoreSessionName == consul.DefaultSemaphoreSessionName
	_ = api.DefaultSemaphoreSessionTTL == consul.DefaultSemaphoreSessionTTL
	_ = api.DefaultSemaphoreWaitTime == consul.DefaultSemaphoreWaitTime
	_ = api.DefaultSemaphoreKey == consul.DefaultSemaphoreKey
	_ = api.SemaphoreFlagValue == consul.SemaphoreFlagValue
	_ = api.SessionBehaviorRelease == consul.SessionBehaviorRelease
	_ = api.SessionBehaviorDelete == consul.SessionBehaviorDelete
	_ = api.AllSegments == consul.AllSegments
	_ = api.IntentionDefaultNamespace == consul.IntentionDefaultNamespace
	_ = api.PartitionDefaultName == consul.PartitionDefaultName
	_ = api.TelemetryCollectorName == consul.TelemetryCollectorName
	_ = api.AutopilotServerNone == consul.AutopilotServerNone
	_ = api.AutopilotServerLeader == consul.AutopilotServerLeader
	_ = api.AutopilotServerVoter == consul.AutopilotServerVoter
	_ = api.AutopilotServerNonVoter == consul.AutopilotServerNonVoter
	_ = api.AutopilotServerStaging == consul.AutopilotServerStaging
	_ = api.AutopilotTypeVoter == consul.AutopilotTypeVoter
	_ = api.AutopilotTypeReadReplica == consul.AutopilotTypeReadReplica
	_ = api.AutopilotTypeZoneVoter == consul.AutopilotTypeZoneVoter
	_ = api.AutopilotTypeZoneExtraVoter == consul.AutopilotTypeZoneExtraVoter
	_ = api.AutopilotTypeZoneStandby == consul.AutopilotTypeZoneStandby
	_ = api.AutopilotUpgradeIdle == consul.AutopilotUpgradeIdle
	_ = api.AutopilotUpgradeAwaitNewVoters == consul.AutopilotUpgradeAwaitNewVoters
	_ = api.AutopilotUpgradePromoting == consul.AutopilotUpgradePromoting
	_ = api.AutopilotUpgradeDemoting == consul.AutopilotUpgradeDemoting
	_ = api.AutopilotUpgradeLeaderTransfer == consul.AutopilotUpgradeLeaderTransfer
	_ = api.AutopilotUpgradeAwaitNewServers == consul.AutopilotUpgradeAwaitNewServers
	_ = api.AutopilotUpgradeAwaitServerRemoval == consul.AutopilotUpgradeAwaitServerRemoval
	_ = api.AutopilotUpgradeDisabled == consul.AutopilotUpgradeDisabled
	_ = api.BindingRuleBindTypeService == consul.BindingRuleBindTypeService
	_ = api.BindingRuleBindTypeRole == consul.BindingRuleBindTypeRole
	_ = api.BindingRuleBindTypeNode == consul.BindingRuleBindTypeNode
	_ = api.BindingRuleBindTypePolicy == consul.BindingRuleBindTypePolicy
	_ = api.BindingRuleBindTypeTemplatedPolicy == consul.BindingRuleBindTypeTemplatedPolicy
	_ = api.CensusPut == consul.CensusPut
	_ = api.CensusPrune == consul.CensusPrune
	_ = api.CheckGet == consul.CheckGet
	_ = api.CheckSet == consul.CheckSet
	_ = api.CheckCAS == consul.CheckCAS
	_ = api.CheckDelete == consul.CheckDelete
	_ = api.CheckDeleteCAS == consul.CheckDeleteCAS
	_ = api.DiscoveryTypeStrictDNS == consul.DiscoveryTypeStrictDNS
	_ = api.DiscoveryTypeStatic == consul.DiscoveryTypeStatic
	_ = api.DiscoveryTypeLogicalDNS == consul.DiscoveryTypeLogicalDNS
	_ = api.DiscoveryTypeEDS == consul.DiscoveryTypeEDS
	_ = api.DiscoveryTypeOriginalDST == consul.DiscoveryTypeOriginalDST
	_ = api.ConditionStatusTrue == consul.ConditionStatusTrue
	_ = api.ConditionStatusFalse == consul.ConditionStatusFalse
	_ = api.ConditionStatusUnknown == consul.ConditionStatusUnknown
	_ = api.HTTPHeaderMatchExact == consul.HTTPHeaderMatchExact
	_ = api.HTTPHeaderMatchPrefix == consul.HTTPHeaderMatchPrefix
	_ = api.HTTPHeaderMatchPresent == consul.HTTPHeaderMatchPresent
	_ = api.HTTPHeaderMatchRegularExpression == consul.HTTPHeaderMatchRegularExpression
	_ = api.HTTPHeaderMatchSuffix == consul.HTTPHeaderMatchSuffix
	_ = api.HTTPMatchMethodAll == consul.HTTPMatchMethodAll
	_ = api.HTTPMatchMethodConnect == consul.HTTPMatchMethodConnect
	_ = api.HTTPMatchMethodDelete == consul.HTTPMatchMethodDelete
	_ = api.HTTPMatchMethodGet == consul.HTTPMatchMethodGet
	_ = api.HTTPMatchMethodHead == consul.HTTPMatchMethodHead
	_ = api.HTTPMatchMethodOptions == consul.HTTPMatchMethodOptions
	_ = api.HTTPMatchMethodPatch == consul.HTTPMatchMethodPatch
	_ = api.HTTPMatchMethodPost == consul.HTTPMatchMethodPost
	_ = api.HTTPMatchMethodPut == consul.HTTPMatchMethodPut
	_ = api.HTTPMatchMethodTrace == consul.HTTPMatchMethodTrace
	_ = api.HTTPPathMatchExact == consul.HTTPPathMatchExact
	_ = api.HTTPPathMatchPrefix == consul.HTTPPathMatchPrefix
	_ = api.HTTPPathMatchRegularExpression == consul.HTTPPathMatchRegularExpression
	_ = api.HTTPQueryMatchExact == consul.HTTPQueryMatchExact
	_ = api.HTTPQueryMatchPresent == consul.HTTPQueryMatchPresent
	_ = api.HTTPQueryMatchRegularExpression == consul.HTTPQueryMatchRegularExpression
	_ = api.IntentionActionAllow == consul.IntentionActionAllow
	_ = api.IntentionActionDeny == consul.IntentionActionDeny
	_ = api.IntentionMatchSource == consul.IntentionMatchSource
	_ = api.IntentionMatchDestination == consul.IntentionMatchDestination
	_ = api.IntentionSourceConsul == consul.IntentionSourceConsul
	_ = api.KVSet == consul.KVSet
	_ = api.KVDelete == consul.KVDelete
	_ = api.KVDeleteCAS == consul.KVDeleteCAS
	_ = api.KVDeleteTree == consul.KVDeleteTree
	_ = api.KVCAS == consul.KVCAS
	_ = api.KVLock == consul.KVLock
	_ = api.KVUnlock == consul.KVUnlock
	_ = api.KVGet == consul.KVGet
	_ = api.KVGetOrEmpty == consul.KVGetOrEmpty
	_ = api.KVGetTree == consul.KVGetTree
	_ = api.KVCheckSession == consul.KVCheckSession
	_ = api.KVCheckIndex == consul.KVCheckIndex
	_ = api.KVCheckNotExists == consul.KVCheckNotExists
	_ = api.DefaultLogSinkType == consul.DefaultLogSinkType
	_ = api.FileLogSinkType == consul.FileLogSinkType
	_ = api.StdErrLogSinkType == consul.StdErrLogSinkType
	_ = api.StdOutLogSinkType == consul.StdOutLogSinkType
	_ = api.ACLModeDisabled == consul.ACLModeDisabled
	_ = api.ACLModeEnabled == consul.ACLModeEnabled
	_ = api.ACLModeLegacy == consul.ACLModeLegacy
	_ = api.ACLModeUnknown == consul.ACLModeUnknown
	_ = api.MeshGatewayModeDefault == consul.MeshGatewayModeDefault
	_ = api.MeshGatewayModeNone == consul.MeshGatewayModeNone
	_ = api.MeshGatewayModeLocal == consul.MeshGatewayModeLocal
	_ = api.MeshGatewayModeRemote == consul.MeshGatewayModeRemote
	_ = api.MutualTLSModeDefault == consul.MutualTLSModeDefault
	_ = api.MutualTLSModeStrict == consul.MutualTLSModeStrict
	_ = api.MutualTLSModePermissive == consul.MutualTLSModePermissive
	_ = api.NodeGet == consul.NodeGet
	_ = api.NodeSet == consul.NodeSet
	_ = api.NodeCAS == consul.NodeCAS
	_ = api.NodeDelete == consul.NodeDelete
	_ = api.NodeDeleteCAS == consul.NodeDeleteCAS
	_ = api.PeeringStateUndefined == consul.PeeringStateUndefined
	_ = api.PeeringStatePending == consul.PeeringStatePending
	_ = api.PeeringStateEstablishing == consul.PeeringStateEstablishing
	_ = api.PeeringStateActive == consul.PeeringStateActive
	_ = api.PeeringStateFailing == consul.PeeringStateFailing
	_ = api.PeeringStateDeleting == consul.PeeringStateDeleting
	_ = api.PeeringStateTerminated == consul.PeeringStateTerminated
	_ = api.ProxyModeDefault == consul.ProxyModeDefault
	_ = api.ProxyModeTransparent == consul.ProxyModeTransparent
	_ = api.ProxyModeDirect == consul.ProxyModeDirect
	_ = api.ServiceKindTypical == consul.ServiceKindTypical
	_ = api.ServiceKindConnectProxy == consul.ServiceKindConnectProxy
	_ = api.ServiceKindMeshGateway == consul.ServiceKindMeshGateway
	_ = api.ServiceKindTerminatingGateway == consul.ServiceKindTerminatingGateway
	_ = api.ServiceKindIngressGateway == consul.ServiceKindIngressGateway
	_ = api.ServiceKindAPIGateway == consul.ServiceKindAPIGateway
	_ = api.ServiceGet == consul.ServiceGet
	_ = api.ServiceSet == consul.ServiceSet
	_ = api.ServiceCAS == consul.ServiceCAS
	_ = api.ServiceDelete == consul.ServiceDelete
	_ = api.ServiceDeleteCAS == consul.ServiceDeleteCAS
	_ = api.SessionDelete == consul.SessionDelete
	_ = api.UpstreamDestTypeService == consul.UpstreamDestTypeService
	_ = api.UpstreamDestTypePreparedQuery == consul.UpstreamDestTypePreparedQuery
)

// Each variable and function has the type that it has in the official client.
var (
	_ = sameType(api.ErrLockHeld, consul.ErrLockHeld)
	_ = sameType(api.ErrLockNotHeld, consul.ErrLockNotHeld)
	_ = sameType(api.ErrLockInUse, consul.ErrLockInUse)
	_ = sameType(api.ErrLockConflict, consul.ErrLockConflict)
	_ = sameType(api.ErrSemaphoreHeld, consul.ErrSemaphoreHeld)
	_ = sameType(api.ErrSemaphoreNotHeld, consul.ErrSemaphoreNotHeld)
	_ = sameType(api.ErrSemaphoreInUse, consul.ErrSemaphoreInUse)
	_ = sameType(api.ErrSemaphoreConflict, consul.ErrSemaphoreConflict)
	_ = sameType(api.ContentTypeRules, consul.ContentTypeRules)
	_ = sameType(api.ErrSessionExpired, consul.ErrSessionExpired)
	_ = sameType(api.GetContentType, consul.GetContentType)
	_ = sameType(api.IsRetryableError, consul.IsRetryableError)
	_ = sameType(api.NewHttpClient, consul.NewHttpClient)
	_ = sameType(api.SetupTLSConfig, consul.SetupTLSConfig)
	_ = sameType(api.ValidateGatewayConditionReason, consul.ValidateGatewayConditionReason)
	_ = sameType(api.ValidateRouteConditionReason, consul.ValidateRouteConditionReason)
	_ = sameType(api.NewAutopilotConfiguration, consul.NewAutopilotConfiguration)
	_ = sameType(api.DefaultConfigWithLogger, consul.DefaultConfigWithLogger)
	_ = sameType(api.DefaultNonPooledConfig, consul.DefaultNonPooledConfig)
	_ = sameType(api.DecodeConfigEntry, consul.DecodeConfigEntry)
	_ = sameType(api.DecodeConfigEntryFromJSON, consul.DecodeConfigEntryFromJSON)
	_ = sameType(api.MakeConfigEntry, consul.MakeConfigEntry)
	_ = sameType(api.ParseConsulCAConfig, consul.ParseConsulCAConfig)
	_ = sameType(api.ParseKubernetesAuthMethodConfig, consul.ParseKubernetesAuthMethodConfig)
	_ = sameType(api.NewReadableDuration, consul.NewReadableDuration)
	_ = sameType(api.ParseServiceAddr, consul.ParseServiceAddr)
)

func sameType[T any](_, _ T) bool { return true }
