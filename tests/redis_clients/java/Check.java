import java.util.List;
import java.util.Map;
import java.util.Objects;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.params.SetParams;

/** Checks Jedis against the three nodes whose ports are the arguments. */
public class Check {
    static void expect(Object got, Object wanted) {
        if (!Objects.equals(got, wanted)) {
            throw new AssertionError("expected " + wanted + ", got " + got);
        }
    }

    static Jedis connect(String port) {
        return new Jedis("127.0.0.1", Integer.parseInt(port));
    }

    public static void main(String[] ports) {
        try (Jedis a = connect(ports[0]); Jedis b = connect(ports[1]); Jedis c = connect(ports[2])) {
            expect(a.set("java:lock", "a", SetParams.setParams().nx().px(60_000)), "OK");
            expect(b.set("java:lock", "b", SetParams.setParams().nx().px(60_000)), null);
            expect(c.eval("return redis.call('GET', KEYS[1])", List.of("java:lock"), List.of()), "a");

            var pipeline = a.pipelined();
            pipeline.hset("java:user", Map.of("name", "Ada"));
            pipeline.incr("java:count");
            expect(pipeline.syncAndReturnAll(), List.of(1L, 1L));
            expect(b.hgetAll("java:user"), Map.of("name", "Ada"));

            b.watch("java:count");
            c.incr("java:count");
            var transaction = b.multi();
            transaction.set("java:count", "9");
            expect(transaction.exec(), null);
            expect(a.get("java:count"), "2");
        }
    }
}
