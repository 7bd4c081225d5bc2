//! Writes answers and errors in the form of each protocol.

use serde_json::{Value, json};

use crate::{
    action::Service,
    clock,
    error::{Error, Result},
    params::written,
    shape::{Model, Protocol},
};

const HEAD: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

pub(crate) fn answer(service: &Service, action: &str, answer: &Value, request: &str) -> Result<String> {
    if service.protocol == Protocol::Json {
        return Ok(answer.to_string());
    }
    let mut members = String::new();
    let output = service.model.actions.get(action).and_then(|operation| operation.output.as_deref());
    output.map(|shape| content(&service.model, shape, answer, &mut members)).transpose()?;
    let inner = match (service.protocol, output) {
        (Protocol::Ec2, None) => format!("<requestId>{request}</requestId><return>true</return>"),
        (Protocol::Ec2, Some(_)) => format!("<requestId>{request}</requestId>{members}"),
        _ => format!(
            "<{action}Result>{members}</{action}Result><ResponseMetadata><RequestId>{request}</RequestId></ResponseMetadata>"
        ),
    };
    Ok(format!("{HEAD}<{action}Response xmlns=\"{}\">{inner}</{action}Response>", service.namespace))
}

pub(crate) fn refusal(protocol: Protocol, code: &str, message: &str, request: &str) -> String {
    let told = format!("<Code>{code}</Code><Message>{}</Message>", escaped(message));
    match protocol {
        Protocol::Ec2 => {
            format!("{HEAD}<Response><Errors><Error>{told}</Error></Errors><RequestID>{request}</RequestID></Response>")
        }
        Protocol::Query => {
            format!(
                "{HEAD}<ErrorResponse><Error><Type>Sender</Type>{told}</Error><RequestId>{request}</RequestId></ErrorResponse>"
            )
        }
        Protocol::Json => json!({ "__type": code, "message": message }).to_string(),
    }
}

/// Writes what is inside an element of this shape. Members that begin with `_` are only for filters.
fn content(model: &Model, kind: &str, value: &Value, out: &mut String) -> Result<()> {
    let unfit = |what: &str| Error::new("InternalFailure", format!("An answer does not fit its model: {kind} {what}."));
    let mut element = |name: &str, kind: &str, value: &Value| {
        out.extend(["<", name, ">"]);
        content(model, kind, value, out).map(|()| out.extend(["</", name, ">"]))
    };
    match (model.shape(kind), value) {
        (Some(shape), Value::Array(items)) => {
            let item = shape.item.as_ref().ok_or_else(|| unfit("is no list"))?;
            items.iter().try_for_each(|value| element(&item.in_xml, &item.shape, value))
        }
        (Some(shape), Value::Object(members)) => {
            for (name, value) in members.iter().filter(|(name, value)| !value.is_null() && !name.starts_with('_')) {
                let member = shape.members.get(name).ok_or_else(|| unfit(&format!("has no member {name}")))?;
                element(&member.in_xml, &member.shape, value)?;
            }
            Ok(())
        }
        (Some(_), _) | (None, Value::Array(_) | Value::Object(_)) => Err(unfit(&format!("cannot be {value}"))),
        (None, scalar) => {
            out.push_str(&escaped(&scalar_text(kind, scalar)));
            Ok(())
        }
    }
}

/// Returns a scalar of this type as clients see it.
pub(crate) fn scalar_text(kind: &str, value: &Value) -> String {
    value.as_u64().filter(|_| kind == "timestamp").map_or_else(|| written(value), clock::text)
}

/// Escapes text, and replaces the characters that XML cannot carry.
fn escaped(text: &str) -> String {
    let is_forbidden =
        |char| matches!(char, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}');
    // A parser would read a bare carriage return as a line feed.
    quick_xml::escape::escape(text.replace(is_forbidden, "\u{fffd}")).replace('\r', "&#13;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_text_stays_text() {
        let ec2 = crate::services::named("ec2").unwrap();
        let tags = json!({ "Tags": [{ "Key": "</key>&\r\0", "Value": null, "_Hidden": 1 }] });
        let text = answer(ec2, "DescribeTags", &tags, "r").unwrap();
        assert!(text.contains("<tagSet><item><key>&lt;/key&gt;&amp;&#13;\u{fffd}</key></item></tagSet>"), "{text}");
        assert!(answer(ec2, "DescribeTags", &json!({ "Colour": 1 }), "r").is_err());
    }
}
