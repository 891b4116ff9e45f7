//! The commands for nodes and services: they list, register and explain them.

#![forbid(unsafe_code)]

pub mod catalog;
pub mod maint;
pub mod rtt;
pub mod services;
pub mod sync_kubernetes;
pub mod why_service;
