//! Pure. Reads the fields of a JSON object, and refuses one that is unknown or repeated.

use serde::de::MapAccess;

use super::{BodyError, FromJson, Skip, Value, skip_object};
use crate::node::api::request::unknown_name;

/// The values of an object's fields in the order of their known names, or the error for the first bad name. `T` is the
/// type of a field that holds a list.
pub(super) type Fields<'a, T, const N: usize> = Result<[Value<'a, T>; N], BodyError>;

#[inline(always)] // Makes the names constants.
pub(super) fn read_fields<'de, A: MapAccess<'de>, T: FromJson<'de>, const N: usize>(
    mut map: A,
    known: &[&str; N],
) -> Result<Fields<'de, T, N>, A::Error> {
    let mut values = [const { Value::Absent }; N];
    while let Some(Value::Text(name)) = map.next_key::<Value<'de, Skip>>()? {
        match known.iter().position(|known| *known == name) {
            Some(at) if matches!(values[at], Value::Absent) => values[at] = map.next_value()?,
            _ => {
                map.next_value::<Value<'de, Skip>>()?;
                skip_object(map)?;
                return Ok(Err(bad_name(&name, known)));
            }
        }
    }
    Ok(Ok(values))
}

#[cold]
fn bad_name(name: &str, known: &[&str]) -> BodyError {
    if known.contains(&name) {
        return BodyError::new(format!("duplicate field: {name}"));
    }
    let name = unknown_name::shortened(name.as_bytes());
    let advice = unknown_name::advice(unknown_name::nearest(&name, known), known);
    BodyError::new(format!("unknown field {name:?}{advice}"))
}
