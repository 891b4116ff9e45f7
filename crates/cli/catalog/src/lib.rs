//! The commands that list, register and explain nodes and services.

#![forbid(unsafe_code)]

pub mod catalog;
pub mod drain;
pub mod maint;
pub mod rtt;
pub mod services;
pub mod sync_kubernetes;
pub mod why_service;
