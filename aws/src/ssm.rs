//! The one action of SSM, by which stacks find their images.

use crate::prelude::*;

pub(crate) const ACTIONS: &[Action] = actions! {
    GetParameter => get, "Reads the tenant's parameter of that key. `/trefoil/images/NAME` gives an image's id. AWS's public \
        parameters do not exist, unless the tenant sets them. Those of Amazon Linux give an id that cannot be launched.";
};

const IMAGES: &str = "/trefoil/images/";

async fn get(cx: &Call) -> Answer {
    let name = cx.required("Name")?;
    // No parameter is encrypted, so either value asks for nothing.
    cx.flag("WithDecryption");
    let found = match name.strip_prefix(IMAGES) {
        Some(image) => {
            let image = proto::NamedRef { tenant: cx.tenant(), name: image.into(), stale: false };
            let image = cx.read::<proto::Image>("GetImage", image).await;
            image.map(|image| (cx.id(&IMAGE, &image.id), 1, "aws:ec2:image"))
        }
        None => {
            let key = proto::GetParameterRequest { tenant: cx.tenant(), key: name.clone(), stale: false };
            cx.read::<proto::Parameter>("GetParameter", key).await.map(|row| (row.value, row.version, "text"))
        }
    };
    let reserved = name
        .starts_with("/aws/service/ami-amazon-linux-latest/")
        .then(|| (crate::ec2::images::AMAZON_LINUX.into(), 1, "text"));
    let (value, version, kind) = found.optional()?.or(reserved).ok_or_else(|| {
        let why = format!("There is no parameter '{name:.200}'. '{IMAGES}NAME' gives the id of the image NAME.");
        Error::new("ParameterNotFound", why)
    })?;
    let arn = cx.arn("ssm", &format!("parameter/{}", name.trim_start_matches('/')));
    Ok(
        json!({ "Parameter": { "Name": name, "Type": "String", "Value": value, "Version": version, "ARN": arn, "DataType": kind } }),
    )
}
