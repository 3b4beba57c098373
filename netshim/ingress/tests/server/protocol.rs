//! Exchanges that depend on timing, and what real servers and clients get slightly wrong.

use std::process::{Command, Stdio};

use super::guards::get;
use super::*;

fn plain(name: &str, to: SocketAddrV4) -> Ingress {
    ingress(name, Setup { routes: vec![route("a.test", to, false)], ..Setup::default() })
}

fn connect(ingress: &Ingress, head: &str) -> TcpStream {
    let mut client = TcpStream::connect(ingress.http).unwrap();
    client.set_read_timeout(Some(WAIT)).unwrap();
    write!(client, "PUT / HTTP/1.1\r\nHost: a.test\r\n{head}\r\n\r\n").unwrap();
    client
}

fn read_head(stream: &TcpStream) -> String {
    head(&mut BufReader::with_capacity(1, stream)).unwrap()
}

#[test]
fn an_early_answer_reaches_a_client_that_first_sends_everything() {
    let (to, seen) = replica("");
    let ingress = plain("early", to);
    let mut client = connect(&ingress, "Content-Length: 30000000");
    let mut server = seen.recv_timeout(WAIT).unwrap();
    let answering = thread::spawn(move || {
        read_head(&server);
        server
            .write_all(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .unwrap();
    });
    client.write_all(&vec![0; 30_000_000]).unwrap();
    assert!(read_head(&client).starts_with("HTTP/1.1 401"));
    drop((client, answering.join()));
    ingress.end();
}

#[test]
fn the_replica_decides_whether_an_announced_body_is_sent() {
    let (to, seen) = replica("");
    let ingress = plain("expect", to);
    for (answer, expected) in [
        ("HTTP/1.1 401 No\r\nContent-Length: 0\r\n\r\n", "connection: close"),
        ("HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 100"),
        ("", "HTTP/1.1 100"),
    ] {
        let mut client = connect(&ingress, "Content-Length: 2\r\nExpect: 100-continue");
        let mut server = seen.recv_timeout(WAIT).unwrap();
        server.set_read_timeout(Some(WAIT)).unwrap();
        assert!(read_head(&server).contains("expect: 100-continue"));
        server.write_all(answer.as_bytes()).unwrap();
        assert!(read_head(&client).contains(expected), "{answer}");
        client.write_all(b"up").unwrap();
        let length = server.read(&mut [0; 2]).unwrap();
        assert_eq!(length, if answer.contains("401") { 0 } else { 2 });
        server.shutdown(std::net::Shutdown::Both).unwrap_or_default();
    }
    ingress.end();
}

#[test]
fn untidy_responses_are_repaired_and_invalid_ones_named() {
    let (to, seen) = replica("");
    let ingress = plain("untidy", to);
    for (rest, end) in [
        (
            "Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n".into(),
            "ok\r\n0\r\n\r\n",
        ),
        ("X-Old : 1\r\n folded\r\nContent-Length: 2\r\n\r\nok".into(), "\nok"),
        ("Link: <a>\r\n".repeat(200) + "Content-Length: 2\r\n\r\nok", "\nok"),
        ("\0\r\n\r\n".into(), "not valid HTTP, or its headers are too large.\n"),
    ] {
        let mut client = connect(&ingress, "Connection: close");
        let mut server = seen.recv_timeout(WAIT).unwrap();
        read_head(&server);
        write!(server, "HTTP/1.1 200 OK\r\nConnection: close\r\n{rest}").unwrap();
        let answer = std::io::read_to_string(&mut client).unwrap();
        assert!(answer.ends_with(end), "{answer}");
    }
    ingress.end();
}

#[test]
fn http2_is_spoken_without_tls_too() {
    let (to, _seen) = replica("X-App: web\r\n");
    let ingress = plain("h2c", to);
    let mut client = TcpStream::connect(ingress.http).unwrap();
    client.set_read_timeout(Some(WAIT)).unwrap();
    client.write_all(b"PR").unwrap();
    thread::sleep(Duration::from_millis(50));
    client.write_all(b"I * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
    let mut frame = [0; 9];
    client.read_exact(&mut frame).unwrap();
    assert_eq!(frame[3], 4, "SETTINGS");
    assert!(get(&ingress, "a.test", "/", "").starts_with("HTTP/1.1 200"));
    drop(client);
    ingress.end();
}

#[test]
fn each_path_takes_the_certificates_of_its_own_ca_also_of_version_1() {
    skip::unless_installed(&["curl", "openssl"]);
    let dir = scratch::temp_dir("client-cas");
    // `forged` has the name of the CA `staff`, and another key.
    let script = "for who in staff:staff partners:partners forged:staff; do
        key='-nodes -newkey rsa:2048'; [ $who = partners:partners ] && key='-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
        own=${who%:*}; openssl req -x509 $key -subj /CN=${who#*:} -out $own.ca -keyout $own.cakey
        openssl req $key -subj /CN=one -keyout $own.key -out $own.csr
        openssl x509 -req -in $own.csr -CA $own.ca -CAkey $own.cakey -out $own.crt
    done
    openssl x509 -req -in staff.csr -CA staff.ca -CAkey staff.cakey -days -1 -out expired.crt || :
    echo extendedKeyUsage=clientAuth >v3
    openssl x509 -req -in partners.csr -CA partners.ca -CAkey partners.cakey -extfile v3 -out v3.crt
    cp partners.key v3.key; cp staff.key expired.key";
    let made =
        Command::new("sh").args(["-ec", script]).current_dir(&*dir).stderr(Stdio::null()).status();
    assert!(made.unwrap().success(), "openssl is needed");
    let (to, _seen) = replica("X-App: web\r\n");
    let routes = ["staff", "partners"].map(|name| Route {
        path: format!("/{name}"),
        client_ca: Some(std::fs::read_to_string(dir.join(format!("{name}.ca"))).unwrap().into()),
        ..route("a.test", to, false)
    });
    let (mut setup, _) = with_tls(Setup { routes: routes.into(), ..Setup::default() });
    setup.certificates[0].hosts.push(ingress::wire::DEFAULT_HOST.into());
    let ingress = ingress("cas", setup);
    let status = |who: &str, more: &str| {
        let line = format!(
            "curl -sk --noproxy '*' -o /dev/null -w '%{{http_code}}' --connect-to ::{} --cert {who}.crt --key {who}.key {more}",
            ingress.https
        );
        String::from_utf8(
            Command::new("sh").args(["-c", &line]).current_dir(&*dir).output().unwrap().stdout,
        )
        .unwrap()
    };
    for version in ["--tlsv1.3", "--tls-max 1.2"] {
        let at = |who, path| status(who, &format!("{version} https://a.test/{path}"));
        assert_eq!(
            [at("staff", "staff"), at("partners", "partners"), at("v3", "partners")],
            ["200"; 3]
        );
        assert_eq!([at("staff", "partners"), at("v3", "staff")], ["403"; 2]);
        assert_eq!([at("forged", "staff"), at("expired", "staff")], ["000"; 2]);
    }
    assert_eq!(
        status("staff", "-H 'Host: a.test' https://127.0.0.1/staff"),
        "403",
        "no server name"
    );
    ingress.end();
}
