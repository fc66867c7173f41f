import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisHttpSession;

/** Checks Spring Session's default repository with one application on each of the three ports in the arguments. */
public final class Check {
    private Check() { }

    /** Spring Session's default configuration. */
    @Configuration(proxyBeanMethods = false)
    @EnableRedisHttpSession
    static class Sessions { }

    private static void expect(Object got, Object wanted) {
        if (!Objects.equals(got, wanted)) {
            throw new AssertionError("expected " + wanted + ", got " + got);
        }
    }

    private static AnnotationConfigApplicationContext start(String port) {
        var application = new AnnotationConfigApplicationContext();
        application.registerBean(
            LettuceConnectionFactory.class, () -> new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port)));
        application.register(Sessions.class);
        application.refresh();
        return application;
    }

    private static <S extends Session> String create(SessionRepository<S> repository) {
        S session = repository.createSession();
        session.setAttribute("user", "Ada");
        repository.save(session);
        return session.getId();
    }

    /** Changes a session and gives it a new ID, as a login does. */
    private static <S extends Session> String logIn(SessionRepository<S> repository, String id) {
        S session = repository.findById(id);
        expect(session.getAttribute("user"), "Ada");
        session.setAttribute("role", "admin");
        session.setLastAccessedTime(Instant.now());
        session.setMaxInactiveInterval(Duration.ofHours(1));
        session.changeSessionId();
        repository.save(session);
        return session.getId();
    }

    /** Moves a session from one application to the next. */
    public static void main(String[] ports) {
        try (var first = start(ports[0]); var second = start(ports[1]); var third = start(ports[2])) {
            SessionRepository<?> a = first.getBean(RedisSessionRepository.class);
            SessionRepository<?> b = second.getBean(RedisSessionRepository.class);
            SessionRepository<?> c = third.getBean(RedisSessionRepository.class);

            String anonymous = create(a);
            String loggedIn = logIn(b, anonymous);
            expect(c.findById(anonymous), null);
            Session session = c.findById(loggedIn);
            expect(session.getAttribute("user"), "Ada");
            expect(session.getAttribute("role"), "admin");
            expect(session.getMaxInactiveInterval(), Duration.ofHours(1));

            c.deleteById(loggedIn);
            expect(a.findById(loggedIn), null);
        }
    }
}
