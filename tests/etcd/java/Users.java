// Tests users and roles with jetcd, on a server with authentication. ETCDCTL_USER has the name and the password
// of an administrator (NAME:PASSWORD). Ends with an exception at the first failure.
//
//     java -cp 'LIBRARIES/*' Users.java HOST:PORT

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

public class Users {
    public static void main(String[] arguments) throws Exception {
        String endpoint = "http://" + arguments[0];
        String[] login = System.getenv("ETCDCTL_USER").split(":", 2);
        try (Client root = connect(endpoint, login[0], login[1]);
                Client ann = connect(endpoint, "ann", "ann's password");
                Client guesser = connect(endpoint, "ann", "another password")) {
            var auth = root.getAuthClient();
            var team = bytes("team");
            result(auth.roleAdd(team));
            result(auth.roleGrantPermission(team, bytes("team/"), bytes("team0"), Permission.Type.READWRITE));
            result(auth.userAdd(bytes("ann"), bytes("ann's password")));
            result(auth.userGrantRole(bytes("ann"), team));

            var kv = ann.getKVClient();
            var key = bytes("team/a");
            long lease = result(ann.getLeaseClient().grant(600)).getID();
            var put = result(kv.put(key, bytes("1"), PutOption.builder().withLeaseId(lease).build()));
            expect(result(kv.get(key)).getKvs().get(0).getLease() == lease, "a user writes and reads her keys");

            var watched = new CompletableFuture<WatchResponse>();
            var from = WatchOption.builder().withRevision(put.getHeader().getRevision()).build();
            try (var watcher = ann.getWatchClient().watch(key, from, watched::complete)) {
                expect(result(watched).getEvents().get(0).getKeyValue().getKey().equals(key), "and watches them");
            }
            refused(kv.put(bytes("other"), bytes("1")), "permission denied");
            refused(ann.getAuthClient().roleAdd(bytes("more")), "permission denied");
            refused(guesser.getKVClient().get(key), "UNAUTHENTICATED");
            result(auth.userRevokeRole(bytes("ann"), team));
            refused(kv.get(key), "permission denied");
        }
        System.exit(0);
    }

    static Client connect(String endpoint, String user, String password) {
        return Client.builder().endpoints(endpoint).user(bytes(user)).password(bytes(password)).build();
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static <T> T result(Future<T> future) throws Exception {
        return future.get(30, SECONDS);
    }

    static void expect(boolean holds, String check) {
        if (!holds) throw new AssertionError(check);
        System.out.println("ok     " + check);
    }

    static void refused(Future<?> future, String reason) throws Exception {
        String outcome;
        try {
            outcome = "not refused: " + result(future);
        } catch (ExecutionException error) {
            outcome = error.getMessage();
        }
        expect(outcome.contains(reason), outcome);
    }
}
