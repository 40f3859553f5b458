// Everyday calls of Spring's cache and RedisTemplate: java -ea SpringCache.java URL.
// Each call must have its effect. Some may throw instead, and then their names are printed.
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.cache.Cache;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.CacheEvict;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.data.redis.cache.RedisCacheConfiguration;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.core.StringRedisTemplate;

public class SpringCache {
    static final Duration HOUR = Duration.ofHours(1);
    static final AtomicInteger calls = new AtomicInteger();

    @EnableCaching
    public static class Caching {}

    public static class Service {
        @Cacheable(cacheNames = "pages", key = "#p0")
        public String page(String name) {
            return name + calls.incrementAndGet();
        }

        @CacheEvict(cacheNames = "pages", allEntries = true)
        public void clear() {}
    }

    static void mayBeRefused(String name, Runnable call) {
        try {
            call.run();
        } catch (DataAccessException e) {
            assert e.getMostSpecificCause().getMessage().startsWith("UNSUPPORTED ") : e;
            System.out.println(name);
        }
    }

    static void annotations(LettuceConnectionFactory factory) {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.registerBean(CacheManager.class, () -> RedisCacheManager.create(factory));
            context.register(Caching.class, Service.class);
            context.refresh();
            Service service = context.getBean(Service.class);
            assert service.page("a").equals("a1") && service.page("a").equals("a1");
            service.clear();
            assert service.page("a").equals("a2");
        }
    }

    static void cache(LettuceConnectionFactory factory) {
        var idle = RedisCacheConfiguration.defaultCacheConfig().entryTtl(HOUR).enableTimeToIdle();
        var manager = RedisCacheManager.builder(factory).cacheDefaults(idle).build();
        Cache cache = manager.getCache("one"), other = manager.getCache("other");
        String large = "0123456789".repeat(100000);
        cache.put("a", large);
        other.put("a", 1);
        assert cache.putIfAbsent("a", 2).get().equals(large) && cache.putIfAbsent("b", 2) == null;
        assert cache.get("c", () -> 3) == 3 && cache.get("c", Integer.class) == 3;
        cache.evict("a");
        assert cache.get("a") == null;
        cache.clear();
        assert cache.get("b") == null && other.get("a", Integer.class) == 1;
    }

    // The keys of the default template are serialized Java objects.
    static void templates(LettuceConnectionFactory factory) {
        var template = new RedisTemplate<Object, Object>();
        template.setConnectionFactory(factory);
        template.afterPropertiesSet();
        var values = template.opsForValue();
        values.set("a", List.of(1), HOUR);
        values.multiSet(Map.of("b", 2, 3L, 3));
        assert values.multiGet(List.of("a", "none", 3L)).equals(Arrays.asList(List.of(1), null, 3));
        assert template.getExpire("a") > 3000 && !values.setIfAbsent("b", 0);
        assert values.getAndDelete("b").equals(2) && template.delete(List.of("a", "b", 3L)) == 2;
        assert new StringRedisTemplate(factory).opsForValue().increment("n", 5) == 5;
        mayBeRefused("opsForHash", () -> template.opsForHash().put("h", "f", 1));
    }

    public static void main(String[] args) {
        var factory = new LettuceConnectionFactory(LettuceConnectionFactory.createRedisConfiguration(args[0]));
        factory.start();
        try {
            annotations(factory);
            cache(factory);
            templates(factory);
        } finally {
            factory.destroy();
        }
    }
}
