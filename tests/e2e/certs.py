"""Certificates for tests, made by the openssl command."""

import os
import subprocess

KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


class Certificates:
    """`pki.path("node.pem")`; each certificate is a pair NAME.pem and NAME.key."""

    def __init__(self, directory):
        self.directory = str(directory)
        with open(self.path("names"), "w") as f:
            f.write("subjectAltName = DNS:localhost, IP:127.0.0.1\n")
        for ca in ("ca", "other-ca"):
            self.openssl("req", "-x509", *KEY, "-keyout", f"{ca}.key", "-subj", f"/CN={ca}", "-days", "30",
                         "-addext", "keyUsage=keyCertSign", "-out", f"{ca}.pem")

    def path(self, name):
        return os.path.join(self.directory, name)

    def openssl(self, *args):
        r = subprocess.run(["openssl", *args], cwd=self.directory, capture_output=True, text=True, timeout=60)
        assert r.returncode == 0, r.stderr

    def names(self, *names):
        """Later certificates are for these subjectAltNames."""
        with open(self.path("names"), "w") as f:
            f.write(f"subjectAltName = {', '.join(names)}\n")
        return self

    def issue(self, name, ca="ca", extensions=None, common_name=None):
        """`extensions`, in the format of x509v3_config, take the place of the subjectAltNames."""
        file = "names"
        if extensions is not None:
            file = f"{name}.ext"
            with open(self.path(file), "w") as f:
                f.write(extensions + "\n")
        self.openssl("req", *KEY, "-keyout", f"{name}.key", "-subj", f"/CN={common_name or name}", "-out", f"{name}.csr")
        self.openssl("x509", "-req", "-in", f"{name}.csr", "-CA", f"{ca}.pem", "-CAkey", f"{ca}.key",
                     "-CAcreateserial", "-days", "30", "-extfile", file, "-out", f"{name}.pem")
        return self

    def issue_expired(self, name, ca="ca", end="20200102000000Z"):
        with open(self.path("ca.cnf"), "w") as f:
            f.write("[ca]\ndefault_ca = d\n[d]\ndatabase = index\nserial = serial\nnew_certs_dir = .\n"
                    "default_md = sha256\npolicy = p\nunique_subject = no\n[p]\ncommonName = supplied\n")
        for file, text in (("index", ""), ("serial", "01\n")):
            with open(self.path(file), "w") as f:
                f.write(text)
        self.openssl("req", *KEY, "-keyout", f"{name}.key", "-subj", f"/CN={name}", "-out", f"{name}.csr")
        self.openssl("ca", "-batch", "-config", "ca.cnf", "-cert", f"{ca}.pem", "-keyfile", f"{ca}.key", "-in",
                     f"{name}.csr", "-startdate", "20200101000000Z", "-enddate", end, "-notext",
                     "-extfile", "names", "-out", f"{name}.pem")
        return self

    def read(self, name):
        with open(self.path(name), "rb") as f:
            return f.read()

    def copy(self, name, to):
        """Replaces the pair `to` with the pair `name`."""
        for end in (".pem", ".key"):
            with open(self.path(to + end), "wb") as f:
                f.write(self.read(name + end))
