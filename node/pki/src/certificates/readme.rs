//! The README of a client package: how its holder uses the certificate in a browser, in curl and in programs.

use rookery_base::names::Thumbprint;

use crate::certificates::{HolderKey, PackageContents, Protection};

/// Returns the README in Markdown. It contains no secret.
pub(super) fn readme(contents: &PackageContents<'_>, stem: &str) -> String {
    let address = contents.addresses.first().map_or("HOST:PORT", String::as_str);
    let mut text = match contents.key {
        HolderKey::Made { protection, .. } => with_key(stem, protection),
        HolderKey::WithHolder => without_key(stem),
    };
    text.push_str(&cluster(contents));
    text.push_str(match contents.key {
        HolderKey::Made { .. } => COMMAND_LINE,
        HolderKey::WithHolder => COMMAND_LINE_WITHOUT_KEY,
    });
    text.push_str(USES);
    text.replace("{stem}", stem).replace("{address}", address)
}

fn with_key(stem: &str, protection: Protection) -> String {
    let pfx = match protection {
        Protection::Modern => {
            "password-protected certificate and key, for browsers and operating systems"
        }
        Protection::Compatible => {
            "password-protected certificate and key, for browsers and legacy operating systems; its protection \
             (3DES, SHA-1) is weak, so delete the file after importing it"
        }
    };
    format!(
        "# Client certificate `{stem}`

Keep these files secret: anyone with `{stem}.key`, or with `{stem}.pfx` and its password, can authenticate as you.
The server does not store the private key. If the files are lost or exposed, ask an administrator to delete the
certificate and generate a new one.

| File | Description |
| --- | --- |
| `{stem}.pfx` | {pfx} |
| `{stem}.crt` | the certificate, PEM |
| `{stem}.key` | the private key, PEM, without a password |
| `ca.crt` | the CA certificate for verifying the servers, PEM |
| `context.toml` | addresses and file names, for the command line and client libraries |
| `proto.zip` | the .proto files of the document API |
"
    )
}

fn without_key(stem: &str) -> String {
    format!(
        "# Client certificate `{stem}`

This certificate was issued from a certificate request. The private key that signed the request is not in this
package: copy it here as `{stem}.key` (PEM, readable only by you). Anyone with the key can authenticate as you.
If it is lost or exposed, ask an administrator to delete the certificate, then create a new key and request.

| File | Description |
| --- | --- |
| `{stem}.crt` | the certificate, PEM |
| `ca.crt` | the CA certificate for verifying the servers, PEM |
| `context.toml` | addresses and file names, for the command line and client libraries |
| `proto.zip` | the .proto files of the document API |

To use the certificate in a browser, create a password-protected PFX file:

```sh
openssl pkcs12 -export -in {stem}.crt -inkey {stem}.key -name {stem} -out {stem}.pfx
```
"
    )
}

fn cluster(contents: &PackageContents<'_>) -> String {
    let list = |lines: Vec<String>| -> String {
        lines.iter().map(|line| format!("- `{line}`\n")).collect()
    };
    let servers = list(contents.addresses.to_vec());
    let nodes = list(contents.node_thumbprints.iter().map(Thumbprint::to_string).collect());
    let thumbprint = Thumbprint::of(contents.der);
    format!(
        "
Thumbprint (SHA-256): `{thumbprint}`

Servers:

{servers}
Server certificate thumbprints:

{nodes}"
    )
}

const COMMAND_LINE: &str = "
## Command line

```sh
rookery context import {stem}.zip --use
rookery whoami
```
";

const COMMAND_LINE_WITHOUT_KEY: &str = "
## Command line

Run this in the folder that contains these files:

```sh
rookery --context-file context.toml whoami
```
";

/// Instructions that are the same in all packages; `{stem}` and `{address}` are replaced.
const USES: &str = r#"
## Browser

1. Import `{stem}.pfx` with its password. Firefox: Settings, Privacy & Security, View Certificates, Your Certificates,
   Import. Chrome and Edge on Linux: Settings, Privacy and security, Security, Manage certificates. Windows: open the
   file. macOS: open the file, add it to the login keychain.
2. If the browser warns of an unknown issuer, import `ca.crt` as a certificate authority, for websites only.
3. Open <https://{address}/> and choose the certificate. If you are not prompted, use a new private window.

## curl

Run this and the following examples in the folder that contains these files. Each reads the document `orders/1` of the
database `sales`.

```sh
curl --cert {stem}.crt --key {stem}.key --cacert ca.crt 'https://{address}/v1/databases/sales/documents/orders/1'
```

## Python

The libraries for Python and TypeScript are not published in a registry, so do not install them by name. Build the
wheel with `pip wheel --no-deps ./clients/python` in Rookery's source code, copy it here, and install it:

```sh
python -m pip install ./rookery-*.whl
```

```python
import rookery

sales = rookery.connect("context.toml").database("sales")
print(sales.get("orders/1")["total"])
```

## TypeScript and JavaScript

Build the package with `npm ci && npm pack` in the folder `clients/typescript` of Rookery's source code, copy it here,
and install it:

```sh
npm install --prefix . ./rookery-*.tgz
```

```js
import { connect } from "rookery";

const sales = connect("context.toml").database("sales");
console.log((await sales.get("orders/1"))?.data.total);
```

## Rust

Depend on the crate `rookery-client`, which is the folder `clients/rust` of Rookery's source code. `folder` contains
these files.

```rust
async fn read_order(folder: &std::path::Path) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let context = rookery_client::Context::load(&folder.join("context.toml"))?;
    let client = rookery_client::Client::new(&context)?;
    Ok(client.get("sales", "orders/1").await?.ok_or("no such order")?.json)
}
```

## Other languages

Generate a gRPC client from the files in `proto.zip`, and follow `docs/writing-a-client.md` in Rookery's source code.
"#;
