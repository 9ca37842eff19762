//! JSON schemas of bodies, found by watching what their `Deserialize` asks for.
//!
//! A schema therefore agrees with its type in every field name, also for types of other crates. Supported are structs,
//! enums without data, collections and scalars.

use std::collections::BTreeMap;

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer as _, Visitor,
    value::{Error, StrDeserializer},
};
use serde_json::{Map, Value, json};

/// Stands for a body that is not JSON.
#[derive(Debug)]
pub enum Raw {}

/// Adds the named schemas that a type needs, and returns its own. `None` if the body is not JSON.
pub(crate) type Describe = fn(&mut Schemas) -> Result<Option<Value>, Error>;

/// Named schemas of a document.
pub(crate) type Schemas = BTreeMap<&'static str, Value>;

/// Body of a request or an answer.
pub(crate) trait Described {
    const IS_JSON: bool = true;

    /// See [`Describe`].
    fn describe(schemas: &mut Schemas) -> Result<Option<Value>, Error>;
}

impl Described for Raw {
    const IS_JSON: bool = false;

    fn describe(_: &mut Schemas) -> Result<Option<Value>, Error> {
        Ok(None)
    }
}

impl<T: DeserializeOwned> Described for T {
    fn describe(schemas: &mut Schemas) -> Result<Option<Value>, Error> {
        describe(|tracer| T::deserialize(tracer).map(drop), schemas).map(Some)
    }
}

/// Traces a type once for its fields. A field is required if a trace without it fails, and a struct is closed if a
/// trace with an unknown field fails.
fn describe(read: fn(Tracer<'_>) -> Result<(), Error>, schemas: &mut Schemas) -> Result<Value, Error> {
    let trace = |probe| {
        let mut run = Run::default();
        let mut schema = Value::Null;
        run.probe = probe;
        read(Tracer(&mut run, &mut schema)).map(|()| (run.structs, schema))
    };
    let (structs, schema) = trace(None)?;
    for (name, fields) in structs {
        schemas.entry(name).or_insert_with(|| {
            let fails = |probe| trace(Some((name, probe))).is_err();
            let required = fields.keys().filter(|field| fails(Probe::Without(field)));
            json!({
                "type": "object",
                "required": required.collect::<Vec<_>>(),
                "additionalProperties": !fails(Probe::WithUnknown),
                "properties": fields,
            })
        });
    }
    Ok(schema)
}

/// Schema of whole numbers from 0 to `maximum`.
///
/// OpenAPI defines only the formats `int32` and `int64`, and generators of clients take 32 bits for any other. They
/// also write the maximum into their code, where one above `int64` does not compile. Such a maximum is left out, not
/// lowered, because the node accepts the larger numbers.
pub(crate) fn unsigned(maximum: u64) -> Value {
    if i32::try_from(maximum).is_ok() {
        json!({ "type": "integer", "format": "int32", "minimum": 0, "maximum": maximum })
    } else if i64::try_from(maximum).is_ok() {
        json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": maximum })
    } else {
        json!({ "type": "integer", "format": "int64", "minimum": 0 })
    }
}

/// Deviation from the fields of a struct.
#[derive(Clone, Copy, PartialEq)]
enum Probe {
    Without(&'static str),
    WithUnknown,
}

/// State of one trace.
#[derive(Default)]
struct Run {
    /// Name of the struct that deviates, and how.
    probe: Option<(&'static str, Probe)>,
    /// Schemas of the fields of each struct.
    structs: BTreeMap<&'static str, BTreeMap<&'static str, Value>>,
    /// Structs that contain the current value.
    open: Vec<&'static str>,
    /// True inside a struct that contains itself. Options and collections are empty there, which ends the recursion.
    is_repeated: bool,
}

/// Deserializer that makes up a value, and writes down its schema.
struct Tracer<'a>(&'a mut Run, &'a mut Value);

impl Tracer<'_> {
    /// Lets `visit` take `count` values, and returns their schemas.
    fn parts<T>(
        &mut self,
        count: usize,
        names: &[&'static str],
        visit: impl FnOnce(&mut Parts<'_>) -> Result<T, Error>,
    ) -> Result<(T, Vec<Value>), Error> {
        let mut parts = Parts {
            run: self.0,
            count,
            names,
            schemas: Vec::new(),
        };
        Ok((visit(&mut parts)?, parts.schemas))
    }

    /// Number of entries of a collection.
    fn entries(&self) -> usize {
        usize::from(!self.0.is_repeated)
    }
}

macro_rules! scalars {
    ($($method:ident: $schema:expr, $visit:ident($($sample:expr)?);)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            *self.1 = $schema;
            visitor.$visit($($sample)?)
        }
    )*};
}

fn of_type(name: &str) -> Value {
    json!({ "type": name })
}

impl<'de> Deserializer<'de> for Tracer<'_> {
    type Error = Error;

    scalars! {
        deserialize_any: Map::new().into(), visit_unit();
        deserialize_unit: of_type("null"), visit_unit();
        deserialize_bool: of_type("boolean"), visit_bool(true);
        deserialize_u8: unsigned(u8::MAX.into()), visit_u64(1);
        deserialize_u16: unsigned(u16::MAX.into()), visit_u64(1);
        deserialize_u32: unsigned(u32::MAX.into()), visit_u64(1);
        deserialize_u64: unsigned(u64::MAX), visit_u64(1);
        deserialize_i32: of_type("integer"), visit_i64(1);
        deserialize_i64: of_type("integer"), visit_i64(1);
        deserialize_f32: of_type("number"), visit_f64(1.0);
        deserialize_f64: of_type("number"), visit_f64(1.0);
        deserialize_str: of_type("string"), visit_str("1");
        deserialize_string: of_type("string"), visit_str("1");
    }

    serde::forward_to_deserialize_any! { i8 i16 char bytes byte_buf unit_struct tuple_struct identifier ignored_any }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_repeated {
            return visitor.visit_none();
        }
        let mut inner = Value::Null;
        let value = visitor.visit_some(Tracer(self.0, &mut inner))?;
        *self.1 = or_null(inner);
        Ok(value)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let (value, schemas) = self.parts(self.entries(), &[], |parts| visitor.visit_seq(parts))?;
        *self.1 = array(schemas, None);
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(mut self, count: usize, visitor: V) -> Result<V::Value, Error> {
        let (value, schemas) = self.parts(count, &[], |parts| visitor.visit_seq(parts))?;
        *self.1 = array(schemas, Some(count));
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let (value, schemas) = self.parts(self.entries(), &[], |parts| visitor.visit_map(parts))?;
        *self.1 = map(&schemas);
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let was_repeated = self.0.is_repeated;
        let fields = self.0.enter(name, fields);
        let (value, schemas) = self.parts(fields.len(), &fields, |parts| visitor.visit_map(parts))?;
        *self.1 = self.0.leave(name, fields, schemas);
        self.0.is_repeated = was_repeated;
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.1 = choice(variants);
        let first = variants.first().ok_or_else(|| de::Error::missing_field(name))?;
        visitor.visit_enum(StrDeserializer::new(first))
    }
}

impl Run {
    /// Begins a struct, and returns the fields to offer.
    fn enter(&mut self, name: &'static str, fields: &[&'static str]) -> Vec<&'static str> {
        self.is_repeated |= self.open.contains(&name);
        self.open.push(name);
        let mut fields = fields.to_vec();
        match self.probe.filter(|(probed, _)| *probed == name) {
            Some((_, Probe::Without(missing))) => fields.retain(|field| *field != missing),
            Some((_, Probe::WithUnknown)) => fields.push("?"),
            None => {}
        }
        fields
    }

    /// Ends a struct, and returns the reference to its schema.
    fn leave(&mut self, name: &'static str, fields: Vec<&'static str>, schemas: Vec<Value>) -> Value {
        self.open.pop();
        if !self.is_repeated {
            self.structs
                .insert(name, fields.into_iter().zip(schemas).collect());
        }
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }
}

/// Schema of one of the texts `names`.
pub(crate) fn choice(names: &[&str]) -> Value {
    json!({ "type": "string", "enum": names })
}

fn or_null(schema: Value) -> Value {
    // The empty schema admits null already, and generators find no type for it as an alternative.
    if schema.as_object().is_some_and(Map::is_empty) {
        return schema;
    }
    json!({ "anyOf": [schema, of_type("null")] })
}

/// Tuples do without `prefixItems`, which many tools lack.
fn array(mut items: Vec<Value>, length: Option<usize>) -> Value {
    items.dedup();
    let items = match items.len() {
        0 | 1 => items.pop(),
        _ => Some(json!({ "anyOf": items })),
    };
    match length {
        None => json!({ "type": "array", "items": items }),
        Some(length) => json!({ "type": "array", "items": items, "minItems": length, "maxItems": length }),
    }
}

fn map(values: &[Value]) -> Value {
    json!({ "type": "object", "additionalProperties": values.first() })
}

/// Elements of a sequence, entries of a map, or fields of a struct.
struct Parts<'a> {
    run: &'a mut Run,
    count: usize,
    /// Names of the fields; empty for a collection.
    names: &'a [&'static str],
    /// Schemas of the values that were taken.
    schemas: Vec<Value>,
}

impl Parts<'_> {
    fn value<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let mut schema = Value::Null;
        let value = seed.deserialize(Tracer(self.run, &mut schema))?;
        self.schemas.push(schema);
        Ok(value)
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        (self.schemas.len() < self.count)
            .then(|| self.value(seed))
            .transpose()
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let index = self.schemas.len();
        match self.names.get(index) {
            Some(name) => seed.deserialize((*name).into_deserializer()).map(Some),
            None if index < self.count => seed.deserialize(Tracer(self.run, &mut Value::Null)).map(Some),
            None => Ok(None),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.value(seed)
    }
}
