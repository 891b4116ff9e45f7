//! Estimates of the memory that values need.

use tribune_mesh_model::size::count_values;

#[test]
fn signs_within_strings_are_not_values() {
    assert_eq!(count_values(br#"{"a":[1,"\",[{",2],"b\\":{"c":null}}"#), 7);
}
