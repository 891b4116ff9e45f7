//! The new items of the client: access control, history and pushes.

use std::fmt::Debug;

use tribune_client::api::acl::{Policy, Token};
use tribune_client::api::history::{KeyDiff, KeyVersion};
use tribune_client::api::push::{Applied, KeyEdit, Rollout, Written};
use tribune_client::kv::{History, Kv, Pushes};
use tribune_client::{Acl, Client, Meta, Read, Write};

some_fields! { Meta => unanswered_datacenters: Vec<String> }
fn client_with_token_file(this: Client, path: &str) -> Client {
    this.with_token_file(path)
}

implements! { Acl<'static> => Send + Sync + Unpin + Debug }
fn client_acl(this: &Client) -> Acl<'_> {
    this.acl()
}
fn acl_create_token(this: &Acl<'_>, token: &Token) -> Write<Token> {
    this.create_token(token)
}
fn acl_token(this: &Acl<'_>, accessor_id: &str) -> Read<Token> {
    this.token(accessor_id)
}
fn acl_own_token(this: &Acl<'_>) -> Read<Token> {
    this.own_token()
}
fn acl_tokens(this: &Acl<'_>) -> Read<Vec<Token>> {
    this.tokens()
}
fn acl_update_token(this: &Acl<'_>, token: &Token) -> Write<Token> {
    this.update_token(token)
}
fn acl_delete_token(this: &Acl<'_>, accessor_id: &str) -> Write<()> {
    this.delete_token(accessor_id)
}
fn acl_create_policy(this: &Acl<'_>, policy: &Policy) -> Write<Policy> {
    this.create_policy(policy)
}
fn acl_policy(this: &Acl<'_>, id: &str) -> Read<Option<Policy>> {
    this.policy(id)
}
fn acl_policy_by_name(this: &Acl<'_>, name: &str) -> Read<Option<Policy>> {
    this.policy_by_name(name)
}
fn acl_policies(this: &Acl<'_>) -> Read<Vec<Policy>> {
    this.policies()
}
fn acl_update_policy(this: &Acl<'_>, policy: &Policy) -> Write<Policy> {
    this.update_policy(policy)
}
fn acl_delete_policy(this: &Acl<'_>, id: &str) -> Write<()> {
    this.delete_policy(id)
}

implements! { History<'static> => Send + Sync + Unpin + Debug }
fn client_history(this: &Client) -> History<'_> {
    this.history()
}
fn history_versions(this: &History<'_>, key: &str) -> Read<Vec<KeyVersion>> {
    this.versions(key)
}
fn history_diff(this: &History<'_>, key: &str, since_index: u64) -> Read<Vec<KeyDiff>> {
    this.diff(key, since_index)
}
fn history_preview_undo(this: &History<'_>, key: &str) -> Write<Vec<KeyDiff>> {
    this.preview_undo(key)
}
fn history_undo(this: &History<'_>, key: &str, seen_index: u64) -> Write<Written> {
    this.undo(key, seen_index)
}

implements! { Pushes<'static> => Send + Sync + Unpin + Debug }
fn client_pushes(this: &Client) -> Pushes<'_> {
    this.pushes()
}
fn pushes_preview(this: &Pushes<'_>, prefix: &str, edits: &[KeyEdit]) -> Write<Vec<String>> {
    this.preview(prefix, edits)
}
fn pushes_apply(
    this: &Pushes<'_>,
    prefix: &str,
    edits: &[KeyEdit],
    seen_index: u64,
) -> Write<Written> {
    this.apply(prefix, edits, seen_index)
}
fn pushes_rollouts(this: &Pushes<'_>, prefix: &str) -> Read<Vec<Rollout>> {
    this.rollouts(prefix)
}
fn pushes_stop(this: &Pushes<'_>, prefix: &str) -> Write<()> {
    this.stop(prefix)
}

fn kv_push(this: &Kv<'_>, prefix: &str, edits: &[KeyEdit]) -> Write<Written> {
    this.push(prefix, edits)
}
fn kv_undo(this: &Kv<'_>, key: &str) -> Write<Written> {
    this.undo(key)
}
fn kv_applied(this: &Kv<'_>, prefix: &str, written: Written) -> Read<Applied> {
    this.applied(prefix, written)
}
