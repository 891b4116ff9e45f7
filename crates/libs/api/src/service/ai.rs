//! The JSON types of a service's part in an AI application: a model, a server of tools, or an
//! agent. They are stored and shown as they were sent; nothing here uses them.
//!
//! Source: Consul 2.1 documentation, "Service - Agent HTTP API", "AI structure".

use serde::{Deserialize, Serialize};

use crate::json::is_default;

/// Describes a service's role in an AI application. Of the fields `inference_model`, `mcp_server`
/// and `agent`, normally only the one that matches `role` is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceAi {
    /// The role of the service: `inference-model`, `mcp-server` or `ai-agent`.
    #[serde(skip_serializing_if = "is_default")]
    pub role: String,
    #[serde(skip_serializing_if = "is_default", alias = "inference_model")]
    pub inference_model: Option<AiInferenceModel>,
    #[serde(
        rename = "MCPServer",
        skip_serializing_if = "is_default",
        alias = "mcp_server"
    )]
    pub mcp_server: Option<AiMcpServer>,
    #[serde(skip_serializing_if = "is_default")]
    pub agent: Option<AiAgent>,
}

/// A language model.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiInferenceModel {
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: String,
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    #[serde(skip_serializing_if = "is_default")]
    pub defaults: Option<AiModelDefaults>,
}

/// The default parameters for requests to a model.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiModelDefaults {
    #[serde(skip_serializing_if = "is_default", alias = "max_tokens")]
    pub max_tokens: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub temperature: f64,
}

/// A server of tools that speaks the Model Context Protocol (MCP).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiMcpServer {
    #[serde(skip_serializing_if = "is_default")]
    pub transport: String,
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    #[serde(skip_serializing_if = "is_default", alias = "protocol_version")]
    pub protocol_version: String,
}

/// The settings of a service that is an AI agent: a program that calls AI models and tools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgent {
    #[serde(skip_serializing_if = "is_default")]
    pub inference: Option<AiAgentInference>,
    #[serde(rename = "MCP", skip_serializing_if = "is_default")]
    pub mcp: Option<AiAgentMcp>,
    #[serde(skip_serializing_if = "is_default", alias = "rate_limits")]
    pub rate_limits: Option<AiAgentRateLimits>,
    #[serde(skip_serializing_if = "is_default")]
    pub interceptor: Option<AiAgentInterceptor>,
}

/// Describes the AI model that an agent wants to use: what the model specializes in, and its
/// vendor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgentInference {
    #[serde(skip_serializing_if = "is_default")]
    pub specialization: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub vendor: String,
}

/// Describes how an AI agent reaches its tools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgentMcp {
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
    #[serde(rename = "HITL", skip_serializing_if = "is_default")]
    pub hitl: Option<AiAgentHitl>,
}

/// The port and the timeout for asking a person to approve an AI agent's tool call ("human in the
/// loop").
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgentHitl {
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
    #[serde(skip_serializing_if = "is_default", alias = "approval_timeout")]
    pub approval_timeout: String,
}

/// Limits how often an AI agent may call its tools.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgentRateLimits {
    #[serde(skip_serializing_if = "is_default", alias = "tool_calls_per_minute")]
    pub tool_calls_per_minute: i64,
    #[serde(skip_serializing_if = "is_default", alias = "tool_calls_per_hour")]
    pub tool_calls_per_hour: i64,
}

/// The program that intercepts each tool call of an AI agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AiAgentInterceptor {
    #[serde(skip_serializing_if = "is_default")]
    pub port: i64,
}
