//! The limit of a request's body.

use bytes::Bytes;
use tribune_http_server::body::{BodyError, RequestBody, too_large};

#[tokio::test]
async fn a_body_above_the_limit_is_refused_with_its_length() {
    let body = || RequestBody::Whole(Bytes::from_static(b"four"));
    assert_eq!(
        body().read(4, too_large).await,
        Ok(Bytes::from_static(b"four"))
    );
    let error = body().read(3, too_large).await.unwrap_err();
    assert_eq!(error, BodyError::TooLarge(too_large(4, 3)));
}
