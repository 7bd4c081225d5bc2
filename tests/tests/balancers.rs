//! Tests load balancers through the command line. Simulated directors forward no traffic; `make demo` has a real one.

use tests::stage::{Stage, until};

#[tokio::test]
async fn a_load_balancer_is_made_changed_and_deleted_and_its_servers_stay() {
    let stage = Stage::furnished(2).await;
    for name in ["web-1", "web-2"] {
        stage.create_vm(name, "tiny").await.unwrap();
        stage.vm_is(name, "running").await;
    }
    let refused = |arguments: &[&str]| String::from_utf8_lossy(&stage.trefoil(arguments).stderr).into_owned();
    let image = stage.trefoil_ok(&["image", "list"])["images"][0]["name"].as_str().expect("an image").to_owned();
    let network = stage.trefoil_ok(&["network", "list"])["networks"][0]["name"].as_str().expect("a network").to_owned();
    let create = ["lb", "create", "shop", "--network", &network, "--port", "80:8080", "--check", "http:/health"];
    assert!(refused(&create).contains("lb image"), "an operator has to name the image first");
    stage.trefoil_ok(&["lb", "image", &image]);
    let made = stage.trefoil_ok(&create);
    assert_eq!((&made["ports"][0], &made["check"]), (&"80:8080".into(), &"http:/health".into()));
    stage.vm_is("lb-shop", "running").await;

    let joined = stage.trefoil_ok(&["lb", "add", "shop", "web-1", "web-2", "--weight", "2"]);
    assert_eq!(joined["servers"].as_array().map(Vec::len), Some(2));
    let shown = stage.trefoil_ok(&["lb", "show", "shop"]);
    assert_eq!((&shown["servers"][0]["state"], &shown["servers"][0]["weight"]), (&"unknown".into(), &2.into()));
    assert_eq!(stage.trefoil_ok(&["lb", "set", "shop", "--drain", "1h", "--port", "443"])["ports"][0], "443");
    let leaving = stage.trefoil_ok(&["lb", "remove", "shop", "web-2"]);
    assert_eq!(leaving["servers"][1]["state"], "leaving");
    stage.trefoil_ok(&["lb", "add", "shop", "web-2"]);
    stage.trefoil_ok(&["lb", "set", "shop", "--drain", "1s"]);
    stage.trefoil_ok(&["lb", "remove", "shop", "web-2"]);
    until("its time is over", async || {
        let shown = stage.trefoil_ok(&["lb", "show", "shop"]);
        if shown["servers"].as_array().map(Vec::len) == Some(1) { Ok(()) } else { Err(shown.to_string()) }
    })
    .await;
    stage.create_network("green", "10.1.0.0/24").await.unwrap();
    stage.trefoil_ok(&["lb", "create", "far", "--network", "green"]);
    stage.trefoil_ok(&["lb", "create", "twin", "--network", &network, "--port", "8443:443"]);
    let why = stage.trefoil_ok(&["network", "explain", "web-2", "--to", "web-1", "--port", "443"])["why"].to_string();
    assert!(why.contains("through port 443 of load balancer 'shop'"), "{why}");
    for (arguments, named) in [
        (&["lb", "create", "x", "--network", &network, "--port", "http"][..], "'http'"),
        (&["lb", "create", "x", "--network", &network, "--check", "ping"], "'ping'"),
        (&["lb", "add", "shop", "web-1", "--weight", "0"], "'0'"),
        (&["lb", "remove", "shop", "web-2"], "web-2"),
        (&["vm", "delete", "lb-shop"], "'shop'"),
        (&["lb", "add", "far", "web-1"], "in the network of load balancer 'far'"),
        (&["lb", "add", "twin", "web-2", "web-1"], "its port 443 serves load balancer 'shop'"),
        (&["lb", "scale", "shop", "--min", "5", "--max", "2", "--image", &image], "from 1 to max, which is 2"),
        (&["lb", "set", "shop", "--check-timeout", "0s"], "check timeout is '0s'"),
        (&["lb", "set", "shop", "--check", "http:health"], "'http:health'"),
        (&["lb", "set", "twin", "--forwarding", "direct"], "'8443:443'"),
        (&["lb", "set", "shop", "--forwarding", "tunnel"], "host, direct or nat"),
        (&["lb", "autoscale", "--window", "0s"], "window"),
        (&["vm", "recovery", "lb-shop", "available"], "'shop'"),
        (&["lb", "show", "bar"], "'bar'"),
    ] {
        assert!(refused(arguments).contains(named), "{arguments:?}: {}", refused(arguments));
    }
    for name in ["far", "twin"] {
        assert_eq!(stage.trefoil_ok(&["lb", "show", name])["servers"].as_array().map(Vec::len), Some(0));
        stage.trefoil_ok(&["lb", "delete", name]);
    }
    let scaled = ["lb", "scale", "shop", "--min", "2", "--max", "3", "--image", &image];
    assert_eq!(stage.trefoil_ok(&scaled)["scaling"]["cpu_percent"], 60);
    let mut scaler = stage.trefoil_started(&["lb", "autoscale", "--window", "5s"]);
    let made = until("a server more, for there should be two", async || {
        let servers = stage.trefoil_ok(&["lb", "show", "shop"])["servers"].clone();
        let made = servers.as_array().and_then(|all| all.iter().find(|server| server["made"] == true).cloned());
        made.and_then(|server| Some(server["vm"].as_str()?.to_owned())).ok_or_else(|| servers.to_string())
    })
    .await;
    scaler.kill().expect("it runs until it is stopped");
    scaler.wait().expect("it ends");
    stage.vm_is(&made, "running").await;
    stage.trefoil_ok(&["lb", "delete", "shop"]);
    until("the server that it created is gone", async || match stage.vm(&made).await {
        Err(error) if error.code == "not-found" => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    assert_eq!(stage.trefoil_ok(&["lb", "list"])["balancers"].as_array().map(Vec::len), Some(0));
    assert_eq!(stage.vm("web-1").await.unwrap().status, "running");
    stage.strike().await;
}
