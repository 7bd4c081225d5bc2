//! Requests of AWS clients: the header `Authorization` on the first line, and then a form or a JSON object.

pub(crate) fn run(input: &[u8]) -> bool {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let header = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let names_a_key = api::aws::named_key(&header).is_some();
    aws::parse(&header, parts.next().unwrap_or_default()) > 0 || names_a_key
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let signed = "AWS4-HMAC-SHA256 Credential=TFA/20260101/us-east-1/ec2/aws4_request, SignedHeaders=host;x-amz-date, Signature=00ff";
    let inputs = [
        signed,
        "20260101T120000Z",
        "\nAction=RunInstances&MinCount=1&MaxCount=2&BlockDeviceMapping.1.Ebs.VolumeSize=8&TagSpecification.1.Tag.1.Key=a%20b",
        "\nAction=ImportKeyPair&KeyName=k&PublicKeyMaterial=AAAA&DryRun=true",
        "\nAction=DescribeTargetGroups&Names.member.1=web&PageSize=5&Version=2015-12-01",
        "\n{\"Name\":\"/trefoil/images/debian\",\"WithDecryption\":true}",
    ];
    inputs.map(Vec::from).into()
}
