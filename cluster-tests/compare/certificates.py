"""Creates the certificates of the etcd and MongoDB clusters."""

from datetime import datetime, timedelta, timezone
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def write(folder, member, client):
    """Writes `ca.pem`, and `member.pem` and `client.pem` with these subjects and their keys."""
    now = datetime.now(timezone.utc)
    ca_key, ca_name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=bench CA")
    hosts = [x509.DNSName("localhost"), x509.IPAddress(ip_address("127.0.0.1"))]
    for file, subject in (("ca", "CN=bench CA"), ("member", member), ("client", client)):
        key = ca_key if file == "ca" else ec.generate_private_key(ec.SECP256R1())
        certificate = (
            x509.CertificateBuilder(ca_name, x509.Name.from_rfc4514_string(subject), key.public_key(),
                                    x509.random_serial_number(), now - timedelta(hours=1), now + timedelta(days=90))
            .add_extension(x509.BasicConstraints(file == "ca", None), critical=True)
            .add_extension(x509.SubjectAlternativeName(hosts), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        )
        if file == "ca":
            usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
            certificate = certificate.add_extension(usage, critical=True)
        pem = certificate.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        if file != "ca":
            pem += key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8,
                                     serialization.NoEncryption())
        (folder / f"{file}.pem").write_bytes(pem)
