//! How network coordinates are written and read.

use tribune_api::coordinate::{Coordinate, CoordinateEntry};
use tribune_api::decode::{Unknown, decode};
use tribune_api::json::{Layout, to_json};

#[test]
fn an_update_without_a_coordinate_decodes_and_whole_numbers_print_without_a_point() {
    let asked: CoordinateEntry = decode(br#"{"Node":"none"}"#, Unknown::Refuse).unwrap();
    assert_eq!(asked.coord, None);
    let coord = Coordinate {
        vec: vec![0.0, -0.5],
        error: 1.5,
        adjustment: 0.0,
        height: 1e-5,
    };
    let text = to_json(&coord, Layout::Compact);
    let expected = r#"{"Vec":[0,-0.5],"Error":1.5,"Adjustment":0,"Height":0.00001}"#;
    assert_eq!(String::from_utf8_lossy(&text), expected);
}
